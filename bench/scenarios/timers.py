"""The timer benchmarks: lateness on an idle cluster, and the cost of an operation as more timers are pending."""

import random
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import msgspec
import trio

import replog
from bench.interleaving import round_orders
from bench.load.timer_machine import FIRED_KEY, TimerMachine, encode_timers
from bench.node_exits import checked
from bench.replog_system import Replog
from bench.systems import LOOPBACK
from replog.apply.applier import Applier
from replog.apply.deploys.versions import founding_entry
from replog.apply.execution.interrupts import repeat_interrupts
from replog.apply.outcomes import SessionOpened
from replog.apply.submission_format import NULL_KEY, Commands, OpenSession
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch, encode_value
from replog.storage.state.lmdb_store import LmdbStateStore

_DAY_MS = 86_400_000
_TIMERS_PER_COMMAND = 1000
_SETTLE_MS = 2000
"""The time between scheduling the measured timers and the first of them, in which the nodes finish flushing."""
_SPACING_MS = 23
_SLOTS_PER_SLICE = 16
_COMMANDS_PER_SLOT = 128


def _pending(count: int, now_ms: int, rng: random.Random) -> Iterator[bytes]:
    """Yield commands that schedule ``count`` timers at random times so far ahead that none fires in the benchmark."""
    for first in range(0, count, _TIMERS_PER_COMMAND):
        numbers = range(first, min(count, first + _TIMERS_PER_COMMAND))
        yield encode_timers((b"pending-%08d" % number, _later(now_ms, rng)) for number in numbers)


def _later(now_ms: int, rng: random.Random) -> int:
    return now_ms + _DAY_MS + rng.randrange(_DAY_MS)


async def measure_lateness_ms(folder: Path, pending: int, samples: int) -> list[float]:
    """Return how long after its time each of ``samples`` timers had fired and its write had reached a watcher."""
    async with (
        checked(Replog("bench.load.timer_machine:TimerMachine").running(folder, [LOOPBACK] * 3)) as cluster,
        replog.connect(cluster.endpoints, options=replog.ClientOptions(timeout_s=60.0)) as client,
        client.watch(FIRED_KEY) as watch,
    ):
        for command in _pending(pending, int(time.time() * 1000), random.Random(0)):
            await client.submit(command)
        await anext(watch)
        first_ms = int(time.time() * 1000) + _SETTLE_MS
        timers = ((b"%d" % each, first_ms + each * _SPACING_MS) for each in range(samples))
        await client.submit(encode_timers(timers))
        late_ms: list[float] = []
        with trio.fail_after(60.0 + samples * _SPACING_MS / 1000):
            while len(late_ms) < samples:
                batch = await anext(watch)
                now_ms = time.time() * 1000
                late_ms += [now_ms - int(change.value or 0) for change in batch.changes]
    return late_ms


class _LocalState:
    """A timer state machine on a local LMDB store, without a cluster, for timing commands while many timers are set."""

    def __init__(self, store: LmdbStateStore, pending: int) -> None:
        machine = TimerMachine()
        self._applier = Applier(machine, store)
        self._pending = pending
        self._rng = random.Random(0)
        self._time_ms = self._sequence = 1
        opening = [founding_entry(machine), msgspec.msgpack.encode(OpenSession(NULL_KEY))]
        opened = self._applier.apply(Slot(1), encode_value(Batch(self._time_ms, opening)))[0][1]
        assert isinstance(opened, SessionOpened)
        self._session = opened.session
        for command in _pending(pending, self._time_ms, self._rng):
            self._apply(self._slot_of([command]))
            if self._applier.buffer.keys > 500_000:
                self._flush()
        self._flush()

    def _slot_of(self, payloads: list[bytes]) -> bytes:
        commands = Commands(self._session, self._sequence, self._sequence, payloads, NULL_KEY)
        self._sequence += len(payloads)
        self._time_ms += 1
        return encode_value(Batch(self._time_ms, [msgspec.msgpack.encode(commands)]))

    def _apply(self, value: bytes) -> None:
        self._applier.apply(Slot(self._applier.applied_through + 1), value)
        assert not self._applier.counters.commands_failed

    def _flush(self) -> None:
        self._applier.begin_flush()
        self._applier.flush()
        self._applier.end_flush()

    def _command(self, number: int) -> bytes:
        """Cancel a random pending timer, schedule it again, and schedule a timer that fires in the next slot."""
        name = b"pending-%08d" % self._rng.randrange(self._pending)
        return encode_timers([(name, None), (name, _later(self._time_ms, self._rng)), (b"soon-%d" % number, 0)])

    def run_slice(self) -> float:
        """Apply and flush some slots, and return the seconds per command, including the timer that it makes fire."""
        slots = [self._slot_of(list(map(self._command, range(_COMMANDS_PER_SLOT)))) for _ in range(_SLOTS_PER_SLICE)]
        began_s = time.perf_counter()
        for value in slots:
            self._apply(value)
        self._flush()
        return (time.perf_counter() - began_s) / (_SLOTS_PER_SLICE * _COMMANDS_PER_SLOT)


@repeat_interrupts()
def measure_operation_s(folder: Path, sizes: Sequence[int], slices: int) -> dict[int, list[float]]:
    """Return the time per operation in each of ``slices`` alternating slices, by the number of pending timers."""
    with ExitStack() as stack:
        stores = (stack.enter_context(closing(LmdbStateStore.open(folder / f"timers-{size}"))) for size in sizes)
        states = {size: _LocalState(store, size) for size, store in zip(sizes, stores, strict=True)}
        seconds: dict[int, list[float]] = {size: [] for size in sizes}
        for order in round_orders(sizes, slices, random.Random()):
            for size in order:
                seconds[size].append(states[size].run_slice())
    return seconds
