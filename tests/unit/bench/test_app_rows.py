"""The rows of ``bench apps`` give each system the connections that their titles state."""

from __future__ import annotations

import fnmatch
import re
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
    (cells,) = _groups({name: row}, replog, replog, {row.peer: peer}, pools=(16, 32))
    assert [cell.plan.connections for cell in cells] == [ours, *theirs]
    assert {cell.plan.outstanding for cell in cells} == {row.callers}


def test_the_help_describes_every_row(capsys: pytest.CaptureFixture[str]) -> None:
    """Each item of the help's list begins with the names of its rows, or with a pattern such as ``lock-*``."""
    build_app(["apps"])(["apps", "--help"])
    headings = re.findall(r"^ *[•-] ([^:\n]+):", capsys.readouterr().out, re.MULTILINE)
    patterns = re.split(r", | and ", ", ".join(headings))
    described = {name for pattern in patterns for name in fnmatch.filter(_ALL_ROWS, pattern)}
    assert described == set(_ALL_ROWS)
