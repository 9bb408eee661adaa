"""The rows of ``bench apps`` give each system the connections that their titles state."""

import fnmatch
import re
from functools import cache
from unittest import mock

import pytest

from bench.app import build_app
from bench.cluster_pool import Setup
from bench.commands.apps import _ALL_ROWS, _ROWS, _groups
from bench.replog_system import Replog


@pytest.mark.parametrize(
    ("name", "ours", "theirs"),
    [("orders-64-clients", 64, [64]), ("orders-256", 1, [16, 32]), ("blocking", 8, [8]), ("lock-4", 4, [4])],
)
def test_connections(name: str, ours: int, theirs: list[int]) -> None:
    row, replog, peer = _ROWS[name], Setup(Replog()), Setup(mock.Mock())
    (cells,) = _groups({name: row}, lambda _: replog, {row.peer: peer}, pools=(16, 32))
    assert [cell.plan.connections for cell in cells] == [ours, *theirs]
    assert {cell.plan.outstanding for cell in cells} == {row.callers}


@pytest.mark.parametrize(
    ("names", "loads"),
    [
        ("typed-orders-256-batched", {"typed-orders-256": "typed_order", "orders-256-batched": "shop_order_batched"}),
        (
            "orders-256 orders-256-batched typed-orders-256 typed-orders-256-batched",
            {"orders-256": "shop_order", "typed-orders-256": "typed_order", "orders-256-batched": "shop_order_batched"},
        ),
    ],
)
def test_rows_share_their_equal_loads(names: str, loads: dict[str, str]) -> None:
    rows = {name: _ROWS[name] for name in names.split()}
    setup_for = cache(lambda machine: Setup(Replog(machine)))
    (cells,) = _groups(rows, setup_for, {"postgresql": Setup(mock.Mock())}, pools=(16,))
    assert {cell.label: cell.plan.work for cell in cells} == loads
    assert len(cells) == max(2, len(rows))


def test_the_help_describes_every_row(capsys: pytest.CaptureFixture[str]) -> None:
    """Each item of the help's list begins with the names of its rows, or with a pattern such as ``lock-*``."""
    build_app(["apps"])(["apps", "--help"])
    headings = re.findall(r"^ *[•-] ([^:\n]+):", capsys.readouterr().out, re.MULTILINE)
    patterns = re.split(r", | and ", ", ".join(headings))
    described = {name for pattern in patterns for name in fnmatch.filter(_ALL_ROWS, pattern)}
    assert described == set(_ALL_ROWS)
