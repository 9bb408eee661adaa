"""Which thread writes a leader's batches."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from replog.paxos.effects import LogWrite
from tests.unit.node.stage import DEADLINE_S, stage


@pytest.mark.parametrize(
    ("limit_s", "leader_limit_s", "is_inline"),
    [(DEADLINE_S, DEADLINE_S, True), (DEADLINE_S, 0.0, False), (0.0, DEADLINE_S, False)],
)
async def test_a_leader_writes_batches_on_its_event_loop_within_both_limits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit_s: float, leader_limit_s: float, is_inline: bool
) -> None:
    options = {"wait_for_commit_s_max": limit_s, "leader_wait_for_commit_s_max": leader_limit_s}
    async with stage(tmp_path, count=1, node=options) as cluster, cluster.client() as client:
        await client.submit(b"a", timeout=DEADLINE_S)
        write, threads = cluster[1].log.write, set[int]()

        def noting(writes: list[LogWrite]) -> None:
            if any(len(record.value) > 10_000 for each in writes for record in each.slots):
                threads.add(threading.get_ident())
            write(writes)

        monkeypatch.setattr(cluster[1].log, "write", noting)
        for _ in range(30):  # a write that finds the log's thread busy is left to that thread
            await client.submit(bytes(10_000), timeout=DEADLINE_S)
        assert threads
        assert (threading.get_ident() in threads) == is_inline
