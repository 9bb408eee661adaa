"""The rows of ``bench apps`` give each system the connections that their titles state."""

from __future__ import annotations

from unittest import mock

import pytest

from bench.cluster_pool import Setup
from bench.commands.apps import _ROWS, _groups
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
