"""Drive a load generator that stays connected and runs one short burst of load (a slice) on request.

Every generator supports this with ``--slices``. It connects, pauses its callers and prints ``{"event": "ready"}``. It
then reads lines of the form ``RAMP_S SECONDS`` from stdin. For each line it starts the callers, waits ``RAMP_S``, and
measures for ``SECONDS``, printing the events of ``generator_events``. It then pauses the callers, waits for
the operations in flight, and prints ``{"event": "ready", "operations": N}``. N counts every operation of the slice,
including the unmeasured ones.

A generator in ``bench.apps`` also accepts the line ``verify``. It prints ``{"event": "ready"}`` if the system holds the
result of all slices so far, and otherwise exits with an error. A third number after ``RAMP_S SECONDS`` asks such a
generator for an open loop with that many arrivals a second.
"""

import json
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import attrs
import trio

from bench.child_process import Child, family_cpu_s, memory_mib, started, with_children, written_bytes
from bench.errors import ChildFailed

from .generator_events import STARTING_S_MAX
from .latencies import Latencies
from .plan import APP_WORKS, LOG_WORKS, LoadPlan
from .window_results import Measurement

_QUIET_CHECK_S = 0.025
_QUIET_CORES = 0.15
_QUIET_WAIT_S_MAX = 1.0


@attrs.frozen(kw_only=True)
class GeneratorCommand:
    """How to start a load generator for one load on one cluster.

    Attributes:
        words: The program and its arguments, without ``--slices``.
        log_path: The file for its stderr.
        environment: Variables added to its environment.
        is_single_threaded: Whether it can use only one core.
        advice: What to do if it does not start.
    """

    words: Sequence[str]
    log_path: Path
    environment: Mapping[str, str] = attrs.field(factory=dict)
    is_single_threaded: bool = False
    advice: str = ""


class WriteCounter:
    """Divides the bytes that a cluster writes among its slices. All load generators of the cluster share one counter.

    A flush that comes after a slice counts towards the next slice.
    """

    def __init__(self, servers: Mapping[str, int]) -> None:
        self._servers = servers
        self._total_bytes: int | None = None

    def start(self) -> None:
        """Begin to count, unless an earlier slice has begun."""
        if self._total_bytes is None:
            self.take()

    def take(self) -> int:
        """Return the bytes that the servers have written since the last call."""
        before = self._total_bytes or 0
        self._total_bytes = sum(
            written_bytes(pid) for server in self._servers.values() for pid in with_children(server)
        )
        return max(0, self._total_bytes - before)


@attrs.define(kw_only=True)
class SliceRunner:
    """A handle on a load generator process that runs short bursts of load on request. See ``open_slice_runner``."""

    _child: Child
    _plan: LoadPlan
    _system: str
    _servers: Mapping[str, int]
    _is_single_threaded: bool
    _writes: WriteCounter

    @property
    def pid(self) -> int:
        return self._child.pid

    async def run(self, *, ramp_s: float, seconds: float, rate_per_s: float = 0.0) -> Measurement:
        """Measure one short burst of load, and wait until the cluster has finished the background work that it caused.

        CPU time is sampled over the ramp-up, the measured period and that wait. It is then scaled by the share of
        operations that fell in the measured period. With ``rate_per_s``, the load is an open loop.

        Raises:
            ChildFailed: The generator ended or did not answer in time.
        """
        servers_before = self._server_cpu_s()
        client_before = family_cpu_s(self._child.pid)
        self._writes.start()
        with suppress(BrokenPipeError):  # Reading reports the exit code and the log.
            self._child.say(f"{ramp_s} {seconds} {rate_per_s}" if rate_per_s else f"{ramp_s} {seconds}")
        events = await self.read_until_ready(ramp_s + seconds + self._plan.deadline_s)
        await wait_until_quiet(lambda: sum(self._server_cpu_s().values()))
        result = events["result"]
        written = self._writes.take()
        share = result["operations"] / events["ready"]["operations"] if result["operations"] else 1.0
        servers_after = self._server_cpu_s()
        return Measurement(
            system=self._system,
            plan=attrs.evolve(self._plan, rate_per_s=rate_per_s) if rate_per_s else self._plan,
            operations=result["operations"],
            errors=result["errors"],
            seconds=result["seconds"],
            latencies=Latencies.of_pairs((us, count) for us, count in result["latencies_us"]),
            server_cpu_s={name: share * max(0.0, used - servers_before[name]) for name, used in servers_after.items()},
            client_cpu_s=share * max(0.0, family_cpu_s(self._child.pid) - client_before),
            longest_gap_ms=result["longest_gap_ms"],
            longest_gap_from_s=result["longest_gap_from_s"],
            server_memory_mib=sum(
                memory_mib(pid)[1] for server in self._servers.values() for pid in with_children(server)
            ),
            server_written_bytes=share * written,
            is_client_single_threaded=self._is_single_threaded,
        )

    async def verify(self) -> None:
        """Let the generator check the result of its load, if it can. Raise ``ChildFailed`` if the result is wrong."""
        if self._plan.work in APP_WORKS + LOG_WORKS:
            with suppress(BrokenPipeError):
                self._child.say("verify")
            await self.read_until_ready(self._plan.deadline_s)

    async def read_until_ready(self, expected_s: float) -> dict[str, dict[str, Any]]:
        """Wait until the load generator reports that it is ready for a burst, and return its JSON events by name.

        Raises ``ChildFailed`` if the generator exits, or stays silent well beyond ``expected_s`` seconds.
        """
        events = {}
        while "ready" not in events:
            event = json.loads(await self._child.read_line(expected_s + STARTING_S_MAX))
            events[event["event"]] = event
        return events

    def _server_cpu_s(self) -> dict[str, float]:
        return {name: family_cpu_s(pid) for name, pid in self._servers.items()}


@asynccontextmanager
async def open_slice_runner(
    command: GeneratorCommand,
    plan: LoadPlan,
    *,
    system: str,
    servers: Mapping[str, int],
    writes: WriteCounter | None = None,
) -> AsyncIterator[SliceRunner]:
    """Start a load generator, wait until it is ready, and kill it when the ``async with`` block exits.

    Pass the same ``writes`` for generators that take turns on one cluster. Raises ``ChildFailed`` if the generator does
    not start.
    """
    words = [*command.words, "--slices"]
    with started(words, log_path=command.log_path, has_pipes=True, environment=command.environment) as child:
        runner = SliceRunner(
            child=child,
            plan=plan,
            system=system,
            servers=servers,
            is_single_threaded=command.is_single_threaded,
            writes=writes or WriteCounter(servers),
        )
        try:
            await runner.read_until_ready(plan.deadline_s)
        except ChildFailed as error:
            raise ChildFailed(f"{error}\n{command.advice}".strip()) from error
        yield runner


async def wait_until_quiet(read_cpu_s: Callable[[], float]) -> None:
    """Wait until flushes, compaction and lagging followers no longer use CPU, but at most for a second."""
    with trio.move_on_after(_QUIET_WAIT_S_MAX):
        while True:
            before = read_cpu_s()
            await trio.sleep(_QUIET_CHECK_S)
            if read_cpu_s() - before < _QUIET_CORES * _QUIET_CHECK_S:
                return
