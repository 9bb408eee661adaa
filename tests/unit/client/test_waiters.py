"""Ctrl-C cannot interrupt a task between registering as a waiter and sleeping, so no wake-up finds it gone."""

import sys
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster


async def test_code_that_parks_or_wakes_a_task_is_protected_from_keyboard_interrupt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All replog code that parks or wakes a trio task is protected from ``KeyboardInterrupt``.

    This covers each kind of call, the client's own tasks, and the tasks of an in-process node.
    """
    seen: set[tuple[str, bool]] = set()

    def watch(name: str) -> None:
        trios = getattr(trio.lowlevel, name)

        def watched(*arguments: Any) -> Any:
            if sys._getframe(1).f_globals["__name__"].startswith("replog."):
                seen.add((sys._getframe(1).f_code.co_name, trio.lowlevel.currently_ki_protected()))
            return trios(*arguments)

        monkeypatch.setattr(trio.lowlevel, name, watched)

    watch("wait_task_rescheduled")
    watch("reschedule")
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit(b"a", timeout=DEADLINE_S)
        await client.query(b"", timeout=DEADLINE_S)
        await client.status(timeout=DEADLINE_S)
    assert {name for name, _ in seen} >= {"park", "park_in", "wake", "_call_forever", "call_soon", "result"}
    assert [name for name, is_protected in seen if not is_protected] == []
