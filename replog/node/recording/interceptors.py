"""Intercept all of a driver's outgoing calls and route them through a ``Tape``, for recording and replay.

A recording tape performs each call and stores the call and its result. A replaying tape performs nothing: it compares
the call with the stored one and returns the stored result. The interceptors never change a result, and are installed
only when a run is recorded or replayed. Replay compares the strings in this module, so they must not change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol, TypedDict, TypeVar, cast

import attrs
import msgspec

from replog.apply.applier import Applier
from replog.apply.change_feed import Changes, Page, Position
from replog.apply.executor import Outcome
from replog.apply.metadata import Safe
from replog.apply.space_estimate import SpaceEstimate
from replog.apply.submission_format import Commands
from replog.apply.versions import LocalVersions
from replog.errors import StorageError
from replog.node.clients.queries import checked
from replog.node.driver.apply_queue import COUNTED
from replog.node.event_log import EventLog
from replog.node.interface.address_book import Route
from replog.node.interface.client_link import ClientLink
from replog.node.interface.io_ports import ClientPort, LogPort, PeerPort, Ports, StatePort
from replog.node.interface.state_store_jobs import Job
from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot, node_name
from replog.paxos.effects import LogWrite, ReadSlots
from replog.paxos.membership import Membership
from replog.paxos.message_formatting import describe_message, describe_write
from replog.paxos.messages import AcceptedSlot, CommandResult, DigestChain, Message, Revealed
from replog.storage.state.interface import StateStore

from .event_formatting import frame_line, job_line, log_line
from .format import Applied, AppliedSoFar, LinkFacts
from .redaction import Contents

_T = TypeVar("_T")


class DriverDependencies(TypedDict):
    """The I/O interfaces, stores and clocks that a ``Driver`` is constructed with."""

    make_applier: Callable[[], Applier]
    state_store: StateStore
    ports: Ports
    clock: Callable[[], float]
    stopwatch: Callable[[], float]
    log: EventLog
    status: Callable[[str], bytes]


class Tape(Protocol):
    """Records a driver's calls, or replays them from a recording."""

    node: NodeId
    contents: Contents

    @property
    def is_driver_asking(self) -> bool:
        """Whether the code now running is the driver's own, so that the external values it reads must be recorded.

        This is true during a driver iteration, except inside an intercepted call.
        """

    def call(self, line: str, kind: Any, act: Callable[[], _T], hide: Callable[[_T], Any] = ...) -> _T:
        """Perform or replay a call, and return its result.

        Args:
            line: The text that describes the call.
            kind: The type of the recorded result.
            act: Performs the call.
            hide: Redacts the result for the recording.
        """

    def seen(self, sight: WatchedValue, look: Callable[[], int]) -> int:
        """Return a value that the driver polls. Recording calls ``look`` and stores the result; replay returns the
        stored one.
        """

    def reading(self, clock: Callable[[], float]) -> float:
        """Return a real or replayed clock reading."""

    def concerns(self, outcome: Outcome) -> bool:
        """Return whether a connected client is waiting for ``outcome``."""


@attrs.define
class WatchedValue:
    """A named value that changes outside the driver, and its last observed value."""

    name: str
    value: int | None = None


def intercepted(tape: Tape, dependencies: DriverDependencies) -> DriverDependencies:
    """Return the dependencies wrapped in interceptors that call ``tape``."""
    ports = dependencies["ports"]
    return DriverDependencies(
        make_applier=lambda: cast(Applier, _Applier(tape, dependencies["make_applier"])),
        state_store=cast(StateStore, _Store(tape, dependencies["state_store"])),
        ports=Ports(
            log=_Log(tape, ports.log),
            state=Jobs(tape, ports.state),
            peers=_Peers(tape, ports.peers),
            clients=_Clients(tape, ports.clients),
        ),
        clock=lambda: tape.reading(dependencies["clock"]),
        stopwatch=dependencies["stopwatch"],
        log=_EventLog(tape, dependencies["log"]),
        status=lambda part: tape.call(
            "reports its status", bytes, lambda: dependencies["status"](part), tape.contents.data
        ),
    )


@attrs.frozen
class _Log:
    """Intercepts the calls to a ``LogPort``."""

    tape: Tape
    inner: LogPort

    def write(self, ticket: int, write: LogWrite, *, may_wait: bool) -> bool:
        contents, manner = self.tape.contents, "and may wait" if may_wait else "and goes on"
        text = f"{describe_write(self.tape.node, write)}, as {ticket}, {manner}"
        line = f"{text} {contents.fingerprint(contents.write(write))}"
        return self.tape.call(line, bool, lambda: self.inner.write(ticket, write, may_wait=may_wait))

    def read(self, first: Slot, last: Slot, *, slots_max: int, bytes_max: int) -> list[AcceptedSlot]:
        return self.tape.call(
            f"reads slots {first}..{last}, at most {slots_max} of {bytes_max} bytes",
            list[AcceptedSlot],
            lambda: self.inner.read(first, last, slots_max=slots_max, bytes_max=bytes_max),
            self.tape.contents.slots,
        )

    def read_for_peer(self, asked: ReadSlots) -> None:
        slots = f"slots {asked.from_slot}..{asked.through}, at most {asked.slots_max} of {asked.bytes_max} bytes"
        self.tape.call(f"reads {slots}, for {node_name(asked.target)}", None, lambda: self.inner.read_for_peer(asked))

    def compact(self, through: Slot) -> None:
        self.tape.call(f"compacts through {through}", None, lambda: self.inner.compact(through))

    def shrink(self, through: Slot) -> None:
        self.tape.call(f"shrinks the log through {through}", None, lambda: self.inner.shrink(through))

    def is_short(self) -> bool:
        return self.tape.call("asks whether the log is low on space", bool, lambda: self.inner.is_short())

    def install_floor(self, through: Slot, membership: Membership) -> None:
        line = f"installs the floor {through} with membership {membership.version}"
        self.tape.call(line, None, lambda: self.inner.install_floor(through, membership))

    def abstain(self, reason: str) -> None:
        self.tape.call("records that it abstains", None, lambda: self.inner.abstain(reason))


@attrs.define
class Jobs:
    """Intercepts the calls to a ``StatePort``, and remembers the job in flight."""

    tape: Tape
    inner: StatePort
    job: Job | None = None

    def perform(self, job: Job) -> None:
        self.job = job
        self.tape.call(job_line(job), None, lambda: self.inner.perform(job))


@attrs.frozen
class _Peers:
    """Intercepts the calls to a ``PeerPort``."""

    tape: Tape
    inner: PeerPort
    received: dict[NodeId, WatchedValue] = attrs.field(factory=dict)

    def send(self, peer: NodeId, messages: list[Message]) -> None:
        tape, contents = self.tape, self.tape.contents
        text = "; ".join(describe_message(tape.node, peer, message) for message in messages)
        line = f"{text} {contents.fingerprint(list(map(contents.message, messages)))}"
        tape.call(line, None, lambda: self.inner.send(peer, messages))

    def bytes_received(self, peer: NodeId) -> int:
        sight = self.received.setdefault(peer, WatchedValue(f"bytes received from {node_name(peer)}"))
        return self.tape.seen(sight, lambda: self.inner.bytes_received(peer))

    def reset(self, peer: NodeId) -> None:
        self.tape.call(f"closes the link to {node_name(peer)}", None, lambda: self.inner.reset(peer))

    def follow(self, routes: Mapping[NodeId, Route]) -> None:
        text = ", ".join(f"{node_name(peer)} at {' or '.join(route.addresses)}" for peer, route in routes.items())
        self.tape.call(f"keeps links to {text or 'nobody'}", None, lambda: self.inner.follow(routes))


class _Clients:
    """Intercepts the calls to a ``ClientPort``."""

    def __init__(self, tape: Tape, inner: ClientPort) -> None:
        self._tape = tape
        self._inner = inner

    def find(self, client: int) -> ClientLink | None:
        found: list[ClientLink] = []

        def find() -> LinkFacts | None:
            link = self._inner.find(client)
            if link is None:
                return None
            found.append(link)
            return LinkFacts(link.write_buffer_bytes_max, link.peer_address)

        facts = self._tape.call(f"meets client {client}", LinkFacts | None, find)
        if facts is None:
            return None
        return cast(ClientLink, _Link(self._tape, found[0] if found else None, client, facts))


class _Link:
    """Intercepts the calls to a ``ClientLink``."""

    def __init__(self, tape: Tape, inner: Any, client: int, facts: LinkFacts) -> None:
        self._tape = tape
        self._inner = inner
        self.number = client
        self.write_buffer_bytes_max = facts.write_buffer_bytes_max
        self.peer_address = facts.peer_address
        self._received = WatchedValue(f"bytes received from client {client}")
        self._closed = WatchedValue(f"client {client} is closed")
        self._unsent = WatchedValue(f"bytes unsent to client {client}")

    @property
    def bytes_received(self) -> int:
        return self._tape.seen(self._received, lambda: self._inner.bytes_received)

    @property
    def is_closed(self) -> bool:
        return bool(self._tape.seen(self._closed, lambda: self._inner.is_closed))

    @property
    def unsent_bytes(self) -> int:
        return self._tape.seen(self._unsent, lambda: self._inner.unsent_bytes)

    def write(self, frame: bytes) -> bool:
        return self._tape.call(frame_line(self.number, frame), bool, lambda: bool(self._inner.write(frame)))

    def close(self) -> None:
        self._tape.call(f"closes client {self.number}", None, lambda: self._inner.close())


class _Store:
    """Intercepts the ``StateStore`` methods that the driver calls directly."""

    def __init__(self, tape: Tape, inner: StateStore) -> None:
        self._tape = tape
        self._inner = inner
        self._durable = WatchedValue("the stored state is durable through")
        self._installed = WatchedValue("the stored state was received at")
        self._available = WatchedValue("the space available to the state")
        self._reserve = WatchedValue("the reserve of the state")
        self._bloated = WatchedValue("a reader has bloated the state")

    @property
    def available_bytes(self) -> int:
        return self._tape.seen(self._available, lambda: self._inner.available_bytes)

    @property
    def reserve_bytes(self) -> int:
        return self._tape.seen(self._reserve, lambda: self._inner.reserve_bytes)

    @property
    def is_bloated_by_reader(self) -> bool:
        return bool(self._tape.seen(self._bloated, lambda: self._inner.is_bloated_by_reader))

    @property
    def durable_through(self) -> int:
        return self._tape.seen(self._durable, lambda: self._inner.durable_through)

    @property
    def installed_through(self) -> int:
        return self._tape.seen(self._installed, lambda: self._inner.installed_through)

    def get_record(self, key: bytes) -> bytes | None:
        return self._tape.call(f"reads the record {key.decode()}", bytes | None, lambda: self._inner.get_record(key))

    def bare_state(self, applied_through: Slot, records: Mapping[bytes, bytes]) -> tuple[bytes, bytes]:
        line = f"makes a state without rows at slot {applied_through}"
        return self._tape.call(line, tuple[bytes, bytes], lambda: self._inner.bare_state(applied_through, records))

    def finish_install(self, applied_through: Slot) -> None:
        line = f"swaps in the state at slot {applied_through}"
        self._tape.call(line, None, lambda: self._inner.finish_install(applied_through))


class _Feed:
    """Intercepts the ``ChangeFeed`` methods. Its counters pass through, for monitoring."""

    def __init__(self, tape: Tape, inner: Any) -> None:
        self._tape = tape
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        assert not self._tape.is_driver_asking, f"the driver reads {name}, which is not recorded"
        return getattr(self._inner, name)

    def retain(self, bytes_max: int, applied_through: Slot, is_inside_slot: bool) -> None:
        line = f"retains {bytes_max} bytes of changes"
        self._tape.call(line, None, lambda: self._inner.retain(bytes_max, applied_through, is_inside_slot))

    def changes(self, after: Position, through: Slot, prefixes: Sequence[bytes]) -> Changes | None:
        def hide(found: Changes | None) -> Changes | None:
            writes = self._tape.contents.writes
            return found and msgspec.structs.replace(found, by_prefix=list(map(writes, found.by_prefix)))

        line = f"reads the changes of slots {after.slot + 1}..{through} for {len(prefixes)} watchers"
        found: Changes | None = self._tape.call(
            line, Changes | None, lambda: self._inner.changes(after, through, prefixes), hide
        )
        return found

    def only_page(self, prefix: bytes, applied_through: Slot, page_bytes: int) -> Page | None:
        line = f"reads a prefix of {len(prefix)} bytes"
        page: Page | None = self._tape.call(
            line, Page | None, lambda: self._inner.only_page(prefix, applied_through, page_bytes), self._hide
        )
        return page

    def open_snapshot(self, number: int, prefix: bytes, applied_through: Slot) -> bool:
        line = f"opens watch snapshot {number}"
        return self._tape.call(line, bool, lambda: bool(self._inner.open_snapshot(number, prefix, applied_through)))

    def next_page(self, number: int, page_bytes: int) -> Page:
        line = f"reads a page of watch snapshot {number}"
        page: Page = self._tape.call(line, Page, lambda: self._inner.next_page(number, page_bytes), self._hide)
        return page

    def close_snapshot(self, number: int) -> None:
        self._tape.call(f"closes watch snapshot {number}", None, lambda: self._inner.close_snapshot(number))

    def _hide(self, page: Page | None) -> Page | None:
        return page and msgspec.structs.replace(page, rows=self._tape.contents.writes(page.rows))


class _Applier:
    """Intercepts the ``Applier`` members that the driver uses. Others pass through, for monitoring."""

    def __init__(self, tape: Tape, make: Callable[[], Applier]) -> None:
        self._tape = tape
        made: list[Applier] = []

        def begin() -> AppliedSoFar:
            made.append(make())
            one = made[0]
            return AppliedSoFar(
                one.applied_through,
                one.log_time_ms,
                *one.checkpoint(),
                one.membership,
                one.is_bare,
                one.genesis,
                one.restored,
                tape.contents.versions(one.versions),
                one.local_versions,
                one.refutation,
                one.code,
                one.code_state,
                next_timer_ms=one.next_timer_ms,
            )

        begun = tape.call("opens the state", AppliedSoFar, begin)
        self._inner: Any = made[0] if made else None
        self.applied_through = begun.applied_through
        self.log_time_ms = begun.log_time_ms
        self._checkpoint = begun.checkpoint_slot, begun.checkpoint_digest
        self.membership = begun.membership
        self.is_bare = begun.is_bare
        self.genesis = begun.genesis
        self.restored = begun.restored
        self.next_timer_ms = begun.next_timer_ms
        self.versions, self.local_versions = begun.versions, begun.local_versions
        self.code, self.code_state, self.verified_through = begun.code, begun.code_state, begun.applied_through
        self.refutation = begun.refutation
        self.feed = _Feed(tape, made[0].feed if made else None)
        self.is_inside_slot = False
        self._unflushed = WatchedValue("unflushed keys")
        self._durable = WatchedValue("the state is durable through")
        self._flushed = WatchedValue("everything is on the disk")
        self._failed = WatchedValue("the state has failed")

    def __getattr__(self, name: str) -> Any:
        assert name in COUNTED or not self._tape.is_driver_asking, f"the driver goes by {name}, which is in no record"
        return getattr(self._inner, name)

    def begin(self, slot: Slot, value: bytes) -> None:
        text = self._tape.contents.fingerprint(self._tape.contents.value(value))
        self._tape.call(f"begins slot {slot} {text}", None, lambda: self._inner.begin(slot, value))
        self.is_inside_slot = True

    def run(self, is_over: Callable[[], bool]) -> list[Outcome] | None:
        """Continue applying the current slot, through the recording or replaying tape.

        The slot's progress is recorded, but not the applier's individual clock readings.
        """
        tape, contents, inner, slot = self._tape, self._tape.contents, self._inner, Slot(self.applied_through + 1)

        def act() -> Applied:
            outcomes = inner.run(is_over)
            checkpoint_slot, checkpoint_digest = inner.checkpoint()
            genesis = b"" if inner.genesis == self.genesis else inner.genesis
            versions, local = contents.versions(inner.versions), inner.local_versions
            return Applied(
                outcomes,
                inner.log_time_ms,
                checkpoint_slot,
                checkpoint_digest,
                genesis,
                None if versions == self.versions else versions,
                None if local == self.local_versions else local,
                inner.verified_through,
                None if inner.code_state == self.code_state else inner.code_state,
                inner.refutation,
                next_timer_ms=inner.next_timer_ms,
            )

        def hide(applied: Applied) -> Applied:
            if applied.outcomes is None:
                return applied
            text = [contents.outcome(outcome) for outcome in applied.outcomes if tape.concerns(outcome)]
            return msgspec.structs.replace(applied, outcomes=text)

        applied = tape.call(f"applies slot {slot}", Applied, act, hide)
        self.versions = applied.versions or self.versions
        self.local_versions = applied.local_versions or self.local_versions
        if applied.outcomes is not None:
            self.is_inside_slot = False
            self.applied_through = slot
            self.verified_through, self.refutation = applied.verified_through, applied.refutation
            self.code_state = applied.code_state or self.code_state
            self.log_time_ms = applied.log_time_ms
            self.next_timer_ms = applied.next_timer_ms
            self._checkpoint = applied.checkpoint_slot, applied.checkpoint_digest
            self.genesis = applied.genesis or self.genesis
        return applied.outcomes

    def checkpoint(self) -> tuple[Slot, bytes]:
        return self._checkpoint

    @property
    def is_refuted(self) -> bool:
        return self.refutation is not None

    def digest_chain(self, slots: Iterable[Slot]) -> DigestChain:
        return self._tape.call("lists its digests", DigestChain, lambda: cast(Applier, self._inner).digest_chain(slots))

    def hold_results(self, through: Slot, chosen_through: Slot) -> Revealed:
        line = f"holds results through slot {through}"
        return self._tape.call(line, Revealed, lambda: cast(Applier, self._inner).hold_results(through, chosen_through))

    def command_hashes(self, first: Slot, last: Slot) -> dict[Slot, bytes]:
        line = f"hashes the results of slots {first}..{last}"
        return self._tape.call(line, dict[Slot, bytes], lambda: dict(self._inner.command_hashes(first, last)))

    def first_difference(self, hashes: Mapping[Slot, bytes]) -> CommandResult | None:
        return self._result("looks for the first result that differs", lambda: self._inner.first_difference(hashes))

    def command_result(self, slot: Slot, offset: int) -> CommandResult | None:
        return self._result(
            f"looks up command {offset} of slot {slot}", lambda: self._inner.command_result(slot, offset)
        )

    def _result(self, line: str, act: Callable[[], CommandResult | None]) -> CommandResult | None:
        contents = self._tape.contents
        found: CommandResult | None = self._tape.call(
            line, CommandResult | None, act, lambda one: one and contents.result(one)
        )
        return found

    def strip(self) -> None:
        self._tape.call("keeps no state from here on", None, lambda: self._inner.strip())
        self.is_bare, self._checkpoint = True, (BEFORE_LOG, b"")

    def settings_to_tell(self) -> bytes:
        line = "says which settings of sessions the log does not know"
        return self._tape.call(line, bytes, lambda: bytes(self._inner.settings_to_tell()))

    def is_open(self, session: int, key: bytes) -> bool | None:
        line = f"looks for session {session}"
        is_open: bool | None = self._tape.call(line, bool | None, lambda: self._inner.is_open(session, key))
        return is_open

    def query(self, request: bytes) -> bytes:
        line = f"answers a read of {len(request)} bytes"
        return self._tape.call(line, bytes, lambda: checked(self._inner.query(request)), self._tape.contents.data)

    @property
    def failure(self) -> StorageError | None:
        if not self._tape.seen(self._failed, lambda: self._inner.failure is not None):
            return None
        return StorageError("the state has failed") if self._inner is None else self._inner.failure

    @property
    def unflushed_keys(self) -> int:
        return self._tape.seen(self._unflushed, lambda: self._inner.unflushed_keys)

    @property
    def durable_through(self) -> int:
        return self._tape.seen(self._durable, lambda: self._inner.durable_through)

    @property
    def is_flushed(self) -> bool:
        return bool(self._tape.seen(self._flushed, lambda: self._inner.is_flushed))

    def begin_flush(self) -> bool:
        return self._tape.call("sets aside what is to be flushed", bool, lambda: bool(self._inner.begin_flush()))

    def merge_refused_flush(self) -> None:
        self._tape.call("merges the refused flush", None, lambda: self._inner.merge_refused_flush())

    def estimate_space(self, submission: Commands) -> SpaceEstimate:
        line = f"runs {len(submission.payloads)} commands on trial"
        return self._tape.call(line, SpaceEstimate, lambda: cast(Applier, self._inner).estimate_space(submission))

    def archived_limit(self, through: Slot, compacted_through: Slot) -> Slot:
        line = f"asks which slots up to {through} the archive has"
        return self._tape.call(line, Slot, lambda: Slot(self._inner.archived_limit(through, compacted_through)))

    def note_safe(self, safe: Safe) -> None:
        self._tape.call(f"notes {safe}", None, lambda: self._inner.note_safe(safe))

    def end_flush(self) -> None:
        def act() -> LocalVersions:
            self._inner.end_flush()
            return cast(LocalVersions, self._inner.local_versions)

        self.local_versions = self._tape.call("lets go of what was flushed", LocalVersions, act)


@attrs.frozen
class _EventLog:
    """Intercepts the calls to an ``EventLog``."""

    tape: Tape
    inner: EventLog

    def info(self, event: str, **facts: Any) -> None:
        self.tape.call(log_line(event, facts), None, lambda: self.inner.info(event, **facts), _nothing)

    def warning(self, event: str, **facts: Any) -> None:
        self.tape.call(log_line(event, facts), None, lambda: self.inner.warning(event, **facts), _nothing)


def _nothing(_answer: object) -> None:
    """Discard a logger's return value, which must not be recorded."""
