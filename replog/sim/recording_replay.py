"""Replays a node's recorded execution trace through the production driver.

Each call that the driver makes is compared with the recorded call and gets the recorded result. Replay stops at the
first difference and reports it with the events of that driver iteration (turn). A difference means that the code has
changed, or that the driver depends on something that was not recorded. Replay reads no files other than the recording.

If the recording exceeded its size limit, its newest iterations are printed but not replayed, because the ones before
them are missing.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NoReturn, cast

import attrs
import msgspec

from replog.apply.execution.command_loop import Outcome
from replog.apply.execution.suspendable_call import Interrupted
from replog.errors import AddressSpaceFull, ConfigError, Damaged, Lacking, Refused, StorageError, StorageFull
from replog.node.assembly import Origin, assemble_driver
from replog.node.interface.events import Event, StateJobDone
from replog.node.interface.io_ports import Ports
from replog.node.interface.state_store_jobs import CompactState, Job, OpenSnapshot, ReadChunk, Scrub
from replog.node.recording.event_formatting import event_line, summary_line
from replog.node.recording.format import Beginning, Call, Entry, JobDone, Put, RecordedEvent, Seen, Turn, read_frames
from replog.node.recording.interceptors import DriverDependencies, Jobs, intercepted
from replog.node.recording.recorder import NEWEST, OLDER
from replog.node.recording.redactor import NoRedactor, Redactor
from replog.node.recording.tape import WatchedValue, unchanged
from replog.node.settings import NodeOptions
from replog.paxos.ballot import Slot, node_name
from replog.paxos.options import PaxosOptions
from replog.storage.state.interface import CompactionProgress
from replog.support.file_status import exists

type Say = Callable[[str], None]

_ERRORS: dict[str, type[Exception]] = {
    error.__name__: error for error in (AddressSpaceFull, Damaged, Lacking, Refused, StorageError, StorageFull)
}
_NOTHING = "nothing more"


class RecordedDifference(msgspec.Struct, frozen=True):
    """The first difference between a recording and its replay.

    Attributes:
        turn: The number of the driver iteration (turn), or 0 for startup.
        first_event: The number of the turn's first event.
        last_event: The number of the turn's last event. It is below ``first_event`` if the turn had no events.
        events: One line for each event of the turn.
        recorded: What the recorded node did.
        here: What the replayed driver did.
    """

    turn: int
    first_event: int
    last_event: int
    events: list[str]
    recorded: str
    here: str

    def __str__(self) -> str:
        numbers = f"{self.first_event}" if len(self.events) == 1 else f"{self.first_event}..{self.last_event}"
        at = f", event {numbers} ({'; '.join(self.events)})" if self.events else ", without an event"
        return f"turn {self.turn}{at}: the node: {self.recorded}; here: {self.here}"


class RecordReplay(msgspec.Struct, frozen=True):
    """The result of replaying a recording.

    Attributes:
        turns_told: The number of newest driver iterations (turns) that were printed but could not be replayed.
        ended: The name of the error that stopped the node in the last replayed turn, or "".
    """

    node: str
    release: str
    turns: int
    events: int
    turns_told: int
    ended: str
    difference: RecordedDifference | None


class _Differs(BaseException):
    """Aborts the replay at a difference. It is a ``BaseException`` so that the driver's handlers do not catch it."""

    def __init__(self, recorded: str, here: str) -> None:
        super().__init__(recorded, here)
        self.recorded = recorded
        self.here = here


class E(Exception):
    """A stand-in for a recorded exception whose type the replay does not recreate.

    Its text is padded so that the error reply to the client has the same length as in the recording.
    """

    def __init__(self, name: str, told_bytes: int) -> None:
        super().__init__(" " * (told_bytes - len("E: ")))
        self.name = name


@attrs.frozen
class _Snapshot:
    """A stand-in for an open ``StateSnapshot``. It has the recorded name and slot, but no data."""

    name: bytes
    applied_through: Slot

    def read(self, position: int, bytes_max: int) -> tuple[bytes, bool]:
        raise AssertionError("cannot read snapshot data during a replay: recordings do not contain it")

    def close(self) -> None:
        """Do nothing, because the stand-in holds no resources."""


class _ReadingTape:
    """A ``Tape`` that checks each call against the next recorded call and returns the recorded result."""

    is_driver_asking = True

    def __init__(self, beginning: Beginning, say: Say) -> None:
        self.node = beginning.node
        self.redactor: Redactor = NoRedactor()
        self.put: Callable[[RecordedEvent], None]
        self.differs: _Differs | None = None
        self._say = say
        self._changed: dict[str, msgspec.Raw] = {}
        """The recorded values that the driver has not read yet, by name."""
        self.begin(beginning.entries, ())

    def begin(self, entries: Iterable[Entry], readings: Iterable[float]) -> None:
        """Start replaying one driver iteration, given the calls and clock readings that were recorded for it."""
        self._entries = deque(entries)
        self._readings = iter(readings)

    def call[T](self, line: str, kind: Any, act: Callable[[], T], hide: Callable[[T], Any] = unchanged) -> T:
        call = self._next_call()
        if call is None or call.line != line:
            self.differ(_NOTHING if call is None else call.line, line)
        self._say(f"    {line}")
        if call.error == Interrupted.__name__:
            raise Interrupted
        if call.error:
            raise _error(call.error, msgspec.msgpack.decode(call.answer, type=int))
        return cast(T, msgspec.msgpack.decode(call.answer, type=kind))

    def _next_call(self) -> Call | None:
        while self._entries:
            match self._entries.popleft():
                case Seen(name, value):
                    self._changed[name] = value
                case Put(event):
                    self.put(event)
                case call:
                    return call
        return None

    def end(self) -> None:
        """Check that the replayed driver made every call that was recorded for the iteration that just ended."""
        call = self._next_call()
        if call is not None:
            self.differ(call.line, _NOTHING)

    def differ(self, recorded: str, here: str) -> NoReturn:
        """Abort the replay at its first difference from the recording. Ignore later ones, which it may have caused."""
        self.differs = self.differs or _Differs(recorded, here)
        raise self.differs

    def seen[T](self, watched: WatchedValue, read: Callable[[], T]) -> T:
        entry = self._entries[0] if self._entries else None
        if isinstance(entry, Seen) and entry.name == watched.name:
            self._entries.popleft()
            self._changed[entry.name] = entry.value
        if watched.name in self._changed:
            watched.value = msgspec.msgpack.decode(self._changed.pop(watched.name), type=watched.kind)
        if watched.value is msgspec.UNSET:
            self.differ(entry.line if isinstance(entry, Call) else _NOTHING, f"reads {watched.name}")
        return cast(T, watched.value)

    def reading(self, clock: Callable[[], float]) -> float:
        return next(self._readings, math.inf)

    def concerns(self, outcome: Outcome) -> bool:
        return True


class _ReplayedNode:
    """A driver that is rebuilt from the start of a recording and replayed one iteration at a time."""

    def __init__(self, beginning: Beginning, say: Say) -> None:
        self._say = say
        self.node = beginning.node
        self.tape = _ReadingTape(beginning, say)
        nowhere: Any = None
        ports = Ports(log=nowhere, state=nowhere, peers=nowhere, clients=nowhere)
        dependencies = intercepted(
            self.tape,
            DriverDependencies(
                make_applier=nowhere,
                state_store=nowhere,
                ports=ports,
                clock=nowhere,
                stopwatch=lambda: 0.0,
                log=nowhere,
                status=nowhere,
            ),
        )
        jobs = dependencies["ports"].state
        assert isinstance(jobs, Jobs)
        self._jobs = jobs
        self._last_position = ""
        self.tape.put = self._put
        origin = Origin(
            node=beginning.node,
            seeds=beginning.seeds,
            paxos=PaxosOptions(**beginning.paxos),
            options=NodeOptions(**beginning.options),
            recovered=beginning.recovered,
            seed=beginning.seed,
            now_s=beginning.now_s,
            time_ms=beginning.time_ms,
        )
        self._driver, _ = assemble_driver(origin, dependencies)
        self.tape.end()

    def _put(self, event: RecordedEvent) -> None:
        self._driver.put(_driver_event(event, self._jobs.job))

    def take(self, turn: Turn) -> RecordedDifference | None:
        """Print and replay one recorded driver iteration. Return the difference from the recording, or None."""
        for line in _turn_lines(turn, self.node):
            self._say(line)
        try:
            self._take(turn)
        except _Differs as differs:
            return _difference(turn, self.node, differs)
        return None

    def _take(self, turn: Turn) -> None:
        tape = self.tape
        driver = self._driver
        tape.begin(turn.entries, turn.readings)
        ended = summary = text = ""
        try:
            for event in turn.events:
                self._put(event)
            driver.turn(turn.now_s, turn.time_ms)
            summary = summary_line(driver)
        except KeyboardInterrupt:
            raise
        except E as error:
            ended = error.name
        except BaseException as error:
            ended = type(error).__name__
            text = str(error)
        if tape.differs is not None:
            raise tape.differs
        if ended != turn.error:
            tape.differ(_ending(turn.error, ""), _ending(ended, text))
        tape.end()
        if summary != turn.summary:
            tape.differ(f"stands at {turn.summary}", f"stands at {summary}")
        position = summary.rpartition(",")[0]
        if position and position != self._last_position:
            self._say(f"    stands at {position}")
            self._last_position = position


def _ending(error: str, text: str) -> str:
    if not error:
        return "the turn ends well"
    detail = f": {text}" if text else ""
    return f"the turn ends with {error}{detail}"


def _turn_lines(turn: Turn, node: Any) -> Iterator[str]:
    """Yield the output lines for one recorded driver iteration and its events."""
    yield f"turn {turn.number} at {turn.now_s:.6f} s, clock {turn.time_ms} ms"
    for number, event in enumerate(turn.events, turn.first_event):
        yield f"  event {number}: {event_line(node, event)}"


def _difference(turn: Turn, node: Any, differs: _Differs) -> RecordedDifference:
    lines = [event_line(node, event) for event in turn.events]
    last = turn.first_event + len(lines) - 1
    return RecordedDifference(turn.number, turn.first_event, last, lines, differs.recorded, differs.here)


def _error(name: str, told_bytes: int) -> Exception:
    """Recreate a recorded exception, with its real type if the driver handles that type specifically."""
    return _ERRORS[name]("as recorded") if name in _ERRORS else E(name, told_bytes)


def _driver_event(event: RecordedEvent, job: Job | None) -> Event:
    """Convert a recorded event to the event that the driver expects."""
    if not isinstance(event, JobDone):
        return event
    assert job is not None, "a job is done that was not begun"
    if event.error:
        return StateJobDone(job, None, _error(event.error, 0))
    match job:
        case CompactState():
            return StateJobDone(job, CompactionProgress(*event.result), None)
        case Scrub():
            place, damaged = event.result
            return StateJobDone(job, (place, [Damaged("as recorded")] * damaged), None)
        case OpenSnapshot():
            return StateJobDone(job, _Snapshot(*event.result), None)
        case ReadChunk():
            return StateJobDone(job, tuple(event.result), None)
    return StateJobDone(job, event.result, None)


def replay_record(path: Path, say: Say) -> RecordReplay:
    """Replay a recording up to its end or its first difference, passing each output line to ``say``.

    Raises:
        ConfigError: The file is not a recording of this release.
    """
    frames = read_frames(path)
    beginning = next(frames, None)
    if not isinstance(beginning, Beginning):
        raise ConfigError(
            f"{path} has no startup entry, so it cannot be replayed. The file is truncated or is a later part of a "
            "recording."
        )
    recovered = beginning.recovered
    say(
        f"{node_name(beginning.node)} of release {beginning.release} begins with promise "
        f"{recovered.promise}, chosen through {recovered.chosen_through}"
    )
    difference: RecordedDifference | None = None
    turns = events = 0
    ended = ""
    try:
        replayed = _ReplayedNode(beginning, say)
    except _Differs as differs:
        difference = RecordedDifference(0, 1, 0, [], differs.recorded, differs.here)
    else:
        for turn in frames:
            assert isinstance(turn, Turn), "a recording has only one startup entry"
            difference = replayed.take(turn)
            turns += 1
            events += len(turn.events)
            ended = turn.error
            if difference is not None:
                break
    printed = 0 if difference is not None else _print_newest(path, beginning, say)
    name = node_name(beginning.node)
    return RecordReplay(name, beginning.release, turns, events, printed, ended, difference)


def _print_newest(path: Path, beginning: Beginning, say: Say) -> int:
    """Print the newest driver iterations, which did not fit in the recording's main file, and return their number."""
    turns = 0
    for suffix in (OLDER, NEWEST):
        newest = path.with_name(path.name + suffix)
        if not exists(newest):
            continue
        for turn in read_frames(newest):
            assert isinstance(turn, Turn), "a recording has only one startup entry"
            turns += 1
            for line in _turn_lines(turn, beginning.node):
                say(f"told only: {line}")
            for entry in turn.entries:
                if isinstance(entry, Call):
                    say(f"told only:     {entry.line}")
    return turns
