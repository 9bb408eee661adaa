"""A process that runs one PySyncObj node and, on request, generates load inside it.

    python -m bench.peers.pysyncobj_node ADDRESS OTHER...

A single thread calls the library's ``doTick`` and runs the callers, so there is no thread-switching overhead. Requests
are JSON lines on stdin: ``{"do": "status"}`` and ``{"do": "load", "plan": {...}}``.
"""

import json
import os
import random
import select
import sys
import time
from collections.abc import Callable
from typing import Any

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated

from bench.load.plan import LoadPlan
from bench.load.reply_log import ReplyLog

_TICK_S = 0.001
_PERIOD_S = 0.001
"""Seconds between the leader's replication batches, tuned for PySyncObj's best throughput.

The default of 0.1 s limits each caller to ten replies per second. Disabling batching (``appendEntriesUseBatch=False``)
costs at least a third of the throughput.
"""
_RECONNECT_S = 0.1
"""Seconds between attempts to connect. With the default, a node that starts before its peer waits 5 s for it."""
_FAILURE_PAUSE_S = 0.002
_RETRY_INTERVAL_S = 0.3


class Map(SyncObj):  # type: ignore[misc]  # the library is untyped
    """A key-value map replicated by PySyncObj, equivalent to replog's ``PutMachine``."""

    def __init__(self, address: str, others: list[str]) -> None:
        # autoTick off: this process calls doTick itself. Everything not named is the library's default.
        settings = SyncObjConf(autoTick=False, appendEntriesPeriod=_PERIOD_S, connectionRetryTime=_RECONNECT_S)
        super().__init__(address, others, settings)
        self._values: dict[str, bytes] = {}

    @replicated  # type: ignore[untyped-decorator]  # the library is untyped
    def put(self, key: str, value: bytes) -> None:
        self._values[key] = value


class Load:
    """Closed-loop load for PySyncObj. Each completion callback starts the caller's next put."""

    def __init__(self, target: Map, plan: LoadPlan) -> None:
        self._target = target
        self._plan = plan
        self._value = b"v" * plan.value_bytes
        self._random = random.Random(1)
        self._log = ReplyLog(plan)
        self._failed: list[float] = []

    def wait_until_served(self) -> None:
        """Retry a put until one succeeds. A put that a follower forwards before it is fully connected is lost."""
        answered: list[Any] = []
        retry_at = 0.0
        while not any(error == FAIL_REASON.SUCCESS for error in answered):
            if time.perf_counter() >= retry_at:
                retry_at = time.perf_counter() + _RETRY_INTERVAL_S
                self._target.put("key-000000", self._value, callback=lambda _result, error: answered.append(error))
            self._target.doTick(_TICK_S)

    def begin(self) -> None:
        self._log.start(time.perf_counter())
        for _ in range(self._plan.outstanding):
            self._call()

    def _call(self) -> None:
        started = time.perf_counter()
        key = f"key-{self._random.randrange(self._plan.keys):06d}"
        self._target.put(key, self._value, callback=self._answered(started))

    def _answered(self, started: float) -> Callable[[Any, Any], None]:
        def on_answer(_result: Any, error: Any) -> None:
            if error:
                self._log.failed()
                self._failed.append(time.perf_counter() + _FAILURE_PAUSE_S)
            else:
                self._log.answered(started, time.perf_counter())
                self._call()

        return on_answer

    def turn(self, now: float) -> bool:
        """Restart failed callers and start or end the measurement if due. Return True once it is reported."""
        due = sum(at <= now for at in self._failed)
        del self._failed[:due]
        for _ in range(due):
            self._call()
        return self._log.turn(now)


def _command(timeout_s: float) -> dict[str, Any] | None:
    """Return the next JSON request from stdin, or None if there is none. Exit the process at end of file."""
    if not select.select([sys.stdin], [], [], timeout_s)[0]:
        return None
    line = sys.stdin.readline()
    if not line:
        os._exit(0)
    found: dict[str, Any] = json.loads(line)
    return found


def main(address: str, others: list[str]) -> None:
    node = Map(address, others)
    while True:
        command = _command(0.0)
        if command is None:
            node.doTick(_TICK_S)
        elif command["do"] == "status":
            leader = node.getStatus()["leader"]
            is_leading = leader is not None and leader.id == address
            is_connected = all(map(node.isNodeConnected, node.otherNodes))
            print(json.dumps({"is_leading": is_leading, "is_connected": is_connected}), flush=True)
        else:
            load = Load(node, LoadPlan(**command["plan"]))
            load.wait_until_served()
            load.begin()
            while not load.turn(time.perf_counter()):
                node.doTick(_TICK_S)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
