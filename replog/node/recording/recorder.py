"""Record a node's run, one driver iteration at a time, so that ``replog sim --replay-record`` can replay it.

Each iteration is written when it ends, even if it raised, so only the one in which the process was killed can be
missing. The start of the run is always retained, because replay must begin there. Once half of the size limit is used,
later iterations rotate through two more files, so that the newest can still be read.

A write error ends the recording with one warning, and the node continues. Recording never changes the node's behaviour,
and application data is redacted unless the operator asks for it.
"""

import errno
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

import attrs
import msgspec

from replog.apply.execution.command_loop import Outcome
from replog.errors import ConfigError, error_text
from replog.node.driver.driver import Driver
from replog.node.event_log import SteadyLog
from replog.node.interface.events import (
    ClientClosed,
    ClientMessages,
    ClientOpened,
    Event,
    PeerMessages,
    SlotsRead,
    StateJobDone,
)
from replog.node.interface.state_store_jobs import Job, OpenSnapshot, ReadChunk, Scrub
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.recovered_state import RecoveredState
from replog.process.logger import Logger
from replog.storage.files.atomic import create_private_file, replaceable
from replog.support.file_status import exists
from replog.wire.version_negotiation import RELEASE

from .event_formatting import summary_line
from .format import (
    MAGIC,
    RECORD_BEGINNING,
    Beginning,
    Call,
    Entry,
    JobDone,
    Put,
    RecordedEvent,
    Seen,
    Turn,
    encode_frame,
)
from .interceptors import DriverDependencies, intercepted
from .redactor import NoRedactor, Redactor
from .tape import WatchedValue, unchanged

log = Logger(__name__)


RECORD_BYTES_MIN = 2**20
OLDER = ".older"
NEWEST = ".newest"
"""File name suffixes for the two rotating files of recent driver iterations."""
BEFORE = ".before"
"""The file name suffix for the previous run's recording."""

_encode = msgspec.msgpack.Encoder().encode


class Recorder:
    """The ``Tape`` that records one run of a node. ``assemble_driver`` calls ``wrap`` and then ``begin``.

    Args:
        path: The recording's file. An existing recording is renamed and kept for one more run.
        bytes_max: The size limit for all files of the recording together.
        is_with_contents: Whether to record requests, replies and state data without redaction.

    Raises:
        ConfigError: ``bytes_max`` is too small.
        Refused: ``path`` exists and is not a recording.
    """

    def __init__(self, path: Path, *, bytes_max: int, is_with_contents: bool) -> None:
        if bytes_max < RECORD_BYTES_MIN:
            raise ConfigError(
                f"a recording's size limit must be at least {RECORD_BYTES_MIN:,} bytes, not {bytes_max:,}."
            )
        self.redactor = NoRedactor() if is_with_contents else Redactor()
        self.node = NodeId(0)
        self._files = _Files(replaceable(path, RECORD_BEGINNING), bytes_max)
        self._driver: Driver
        self._is_inside = True
        self._entries: list[Entry] = []
        self._events: list[RecordedEvent] = []
        self._names: dict[int, str] = {}
        """The authenticated name of each connected client."""
        self._events_before = 0
        self._readings: list[float] = []
        self._is_calling = False

    def wrap(self, node: NodeId, dependencies: DriverDependencies) -> DriverDependencies:
        """Return the dependencies wrapped in interceptors that report to this recorder."""
        self.node = node
        self._files.log = SteadyLog(log.bind(node=node_name(node)))
        return intercepted(self, dependencies)

    def begin(self, driver: Driver, *, recovered: RecoveredState, seed: int, now_s: float, time_ms: int) -> None:
        """Write the recording's first frame. From now on, call ``put`` and ``turn`` on this recorder, not on the
        driver.

        Raises:
            ConfigError: The recording cannot be written.
        """
        self._driver = driver
        accepted = tuple(self.redactor.slots(list(recovered.accepted)))
        beginning = Beginning(
            release=RELEASE,
            is_with_contents=self.redactor.is_kept,
            node=self.node,
            seeds=driver.peer_handler.address_book.seeds,
            paxos=attrs.asdict(driver.replica.options),
            options=attrs.asdict(driver.options),
            recovered=msgspec.structs.replace(recovered, accepted=accepted),
            seed=seed,
            now_s=now_s,
            time_ms=time_ms,
            entries=self._entries,
        )
        self._files.begin(encode_frame(beginning))
        self._is_inside = False

    def close(self) -> None:
        """Stop recording and close the file."""
        self._files.close()

    # --- the driver's entry points ---

    def put(self, event: Event) -> None:
        """Record an event and pass it to ``Driver.put``."""
        recorded = self._recorded(event)
        if self._is_inside:
            self._entries.append(Put(recorded))
        else:
            self._events.append(recorded)
        self._driver.put(event)

    def _recorded(self, event: Event) -> RecordedEvent:
        match event:
            case ClientOpened(client, name):
                self._names[client] = name
            case ClientClosed(client):
                self._names.pop(client, None)
            case ClientMessages(client, asked):
                name = self._names.get(client, "")
                hide = self.redactor.client_message
                return ClientMessages(client, [hide(message, name) for message in asked])
        return _recorded(event, self.redactor)

    def turn(self, now_s: float, time_ms: int) -> None:
        """Run one driver iteration and append it to the recording, even if it raises."""
        driver = self._driver
        self._is_inside = True
        self._entries = []
        self._readings = []
        events, self._events = self._events, []
        first_event = self._events_before + 1
        self._events_before += len(events)
        failed = ""
        try:
            driver.turn(now_s, time_ms)
        except BaseException as error:
            failed = type(error).__name__
            raise
        finally:
            summary = "" if failed else summary_line(driver)
            self._is_inside = False
            readings = self._readings
            entries = self._entries
            turn = Turn(driver.turns, first_event, events, now_s, time_ms, readings, entries, summary, failed)
            self._files.write(encode_frame(turn))

    # --- ``Tape`` ---

    @property
    def is_driver_asking(self) -> bool:
        return self._is_inside and not self._is_calling

    def call[T](self, line: str, kind: Any, act: Callable[[], T], hide: Callable[[T], Any] = unchanged) -> T:
        """Perform one of the driver's outgoing calls, and record the call and its result.

        A call outside a driver iteration, or inside another call, is only performed. Replay does not need it.
        """
        if not self.is_driver_asking:
            return act()
        self._is_calling = True
        try:
            answer = act()
            hidden = hide(answer)
        except BaseException as error:
            error_length = msgspec.Raw(_encode(len(error_text(error))))
            self._entries.append(Call(line, error_length, type(error).__name__))
            raise
        finally:
            self._is_calling = False
        self._entries.append(Call(line, msgspec.Raw(_encode(hidden))))
        return answer

    def seen[T](self, watched: WatchedValue, read: Callable[[], T]) -> T:
        """Read an external value, and record it if it has changed."""
        value = read()
        if not self.is_driver_asking:
            return value
        if value != watched.value:
            watched.value = value
            self._entries.append(Seen(watched.name, msgspec.Raw(_encode(value))))
        return cast(T, watched.value)

    def reading(self, clock: Callable[[], float]) -> float:
        """Read the clock for the driver, and record the reading.

        Inside another call it is not recorded, because that call's result captures its effect.
        """
        now_s = clock()
        if self.is_driver_asking:
            self._readings.append(now_s)
        return now_s

    def concerns(self, outcome: Outcome) -> bool:
        # A leader holds all outcomes for a quorum, and their clients may connect meanwhile.
        return self._driver.replica.is_leading or self._driver.clients.is_awaited(outcome[0])


def _recorded(event: Event, redactor: Redactor) -> RecordedEvent:
    match event:
        case PeerMessages(peer, messages):
            return PeerMessages(peer, list(map(redactor.message, messages)))
        case SlotsRead(target, slots):
            return SlotsRead(target, redactor.slots(slots))
        case StateJobDone(job, result, None):
            return JobDone(_plain(job, result, redactor))
        case StateJobDone(_, _, error):
            return JobDone(None, type(error).__name__)
    return event


def _plain(job: Job, result: Any, redactor: Redactor) -> Any:
    """Convert a job's result to plain, redacted values."""
    match job:
        case Scrub():
            place, damaged = result
            return redactor.data(place), len(damaged)
        case OpenSnapshot():
            return result.name, result.applied_through
        case ReadChunk():
            data, is_last = result
            return redactor.data(data), is_last
    return result


class _Files:
    """The recording's files: half of the size limit for the start of the run, and a quarter for each rotating file."""

    def __init__(self, path: Path, bytes_max: int) -> None:
        self._path = path
        self._bytes_max = bytes_max
        self._available_bytes = 0
        self._is_whole = True
        self._descriptor = -1
        self._head = b""
        self.log = SteadyLog(log)

    def begin(self, frame: bytes) -> None:
        try:
            for suffix in ("", OLDER, NEWEST):
                _move(self._named(suffix), self._named(BEFORE + suffix))
            self._open("", self._bytes_max // 2)
        except OSError as error:
            raise ConfigError(f"the recording {self._path} can't be written: {error.strerror}.") from error
        self.write(frame)

    def write(self, frame: bytes) -> None:
        if self._descriptor < 0:
            return
        try:
            if len(frame) > self._available_bytes:
                if not self._is_whole:
                    _move(self._named(NEWEST), self._named(OLDER))
                self._is_whole = False
                self._open(NEWEST, self._bytes_max // 4)
            if len(frame) <= self._available_bytes:
                self._append(frame)
        except OSError as error:
            self.close()
            self.log.warning("record_ended", path=str(self._path), reason=error.strerror)

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _named(self, suffix: str) -> Path:
        return self._path.with_name(self._path.name + suffix)

    def _open(self, suffix: str, available_bytes: int) -> None:
        self.close()
        self._descriptor = create_private_file(self._named(suffix))
        self._available_bytes = available_bytes - len(MAGIC)
        self._head = MAGIC

    def _append(self, frame: bytes) -> None:
        """Append a frame. A short write raises ``OSError`` too, because later frames would be unreadable."""
        data = self._head + frame
        self._head = b""
        self._available_bytes -= len(frame)
        if os.write(self._descriptor, data) < len(data):
            raise OSError(errno.ENOSPC, "no space left on device")


def _move(path: Path, target: Path) -> None:
    """Rename a recording file from ``path`` to ``target``.

    If ``path`` is missing, ``target`` is deleted, so that files of different runs are never mixed.
    """
    if exists(path):
        path.replace(target)
    else:
        target.unlink(missing_ok=True)
