"""Read a load generator's events, and sample every process's CPU time when the measurement starts and ends.

All load generators print JSON lines on stdout: ``{"event": "began"}`` when the measurement window opens,
``{"event": "ended"}`` when it closes, then one ``{"event": "result", ...}``.
"""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any

import trio

from bench.child_process import Child, cpu_s
from bench.errors import ChildFailed

from .latencies import Latencies
from .plan import LoadPlan
from .window_results import Measurement

STARTING_S_MAX = 30.0
"""The extra time that a load generator gets for connecting, creating keys and reporting its result."""

type During = Callable[[], Awaitable[None]]
"""An action to run during the measurement window, such as killing the leader."""


async def follow_window(
    child: Child,
    plan: LoadPlan,
    *,
    system: str,
    servers: Mapping[str, int],
    is_client_separate: bool = True,
    is_client_single_threaded: bool = False,
    during: During | None = None,
) -> Measurement:
    """Wait for a load generator's result, and return it together with the CPU time used.

    Args:
        child: The load generator process. The caller is responsible for killing it.
        plan: The workload that the generator runs.
        system: The system name to record.
        servers: The process id of each server, by name.
        is_client_separate: Whether the generator is a separate process, whose CPU time counts as the client's.
        is_client_single_threaded: Whether the generator can use only one core.
        during: An action to start when the measurement window opens.

    Raises:
        ChildFailed: The generator exited without a result, or timed out.
    """
    followed = _Window(child, servers, is_client_separate)
    with trio.move_on_after(plan.warmup_s + plan.seconds + plan.deadline_s + STARTING_S_MAX):
        async with trio.open_nursery() as nursery:
            async for event in _events(child):
                followed.on_event(event)
                if event["event"] == "began" and during is not None:
                    nursery.start_soon(during)
                if event["event"] == "result":
                    return followed.measurement(event, plan, system, is_client_single_threaded)
        child.check_running()
    raise ChildFailed(f"the load generator of {system} gave no result in time")


async def _events(child: Child) -> AsyncIterator[dict[str, Any]]:
    async for line in child.lines():
        yield json.loads(line)


class _Window:
    """Samples the CPU time of the servers and the load generator at the start and end of a measurement window."""

    def __init__(self, child: Child, servers: Mapping[str, int], is_client_separate: bool) -> None:
        self._servers = servers
        self._client = child.pid if is_client_separate else None
        self._at: dict[str, dict[str, float]] = {}

    def on_event(self, event: dict[str, Any]) -> None:
        if event["event"] in ("began", "ended"):
            self._at[event["event"]] = self._times()

    def _times(self) -> dict[str, float]:
        times = {name: cpu_s(pid) for name, pid in self._servers.items()}
        times[""] = cpu_s(self._client) if self._client is not None else 0.0
        return times

    def _used(self, name: str) -> float:
        # A server that was killed during the window reports 0 at the end.
        return max(0.0, self._at["ended"][name] - self._at["began"][name])

    def measurement(
        self, event: dict[str, Any], plan: LoadPlan, system: str, is_client_single_threaded: bool
    ) -> Measurement:
        return Measurement(
            system=system,
            plan=plan,
            operations=event["operations"],
            errors=event["errors"],
            unsent=event.get("unsent", 0),
            seconds=event["seconds"],
            latencies=Latencies.of_pairs((us, count) for us, count in event["latencies_us"]),
            server_cpu_s={name: self._used(name) for name in self._servers},
            client_cpu_s=self._used(""),
            longest_gap_ms=event["longest_gap_ms"],
            longest_gap_from_s=event["longest_gap_from_s"],
            answers_per_10_ms=tuple(event.get("answers_per_10_ms", ())),
            gaps=tuple((seconds, from_s) for seconds, from_s in event.get("gaps", ())),
            is_client_single_threaded=is_client_single_threaded,
        )
