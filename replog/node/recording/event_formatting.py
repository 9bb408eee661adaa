"""Format each driver event and call as one readable line. Replay compares these lines, so they must not change.

A line shows sizes but never contents or exception texts, and does not depend on redacted data.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from replog.node.driver.driver import Driver
from replog.node.interface.events import ClientMessages, PeerMessages
from replog.node.interface.state_store_jobs import (
    BeginInstall,
    Job,
    OpenSnapshot,
    PrepareInstall,
    ReadChunk,
    StoreChunk,
    requester_name,
)
from replog.paxos.ballot import NodeId
from replog.paxos.effects import NoticeKind
from replog.paxos.message_formatting import describe_message
from replog.wire.codec import HEADER_BYTES, Kind, decode_payload

from .format import JobDone, RecordedEvent

_OMITTED_FIELDS = frozenset({"reason", "secret", "queue_us", "log_write_us", "quorum_us", "apply_us"})
"""The fields left out of a line: readable texts, secrets, and measured times, which differ in replay."""
_NOTICES = {kind.value for kind in NoticeKind}


def event_line(node: NodeId, event: RecordedEvent) -> str:
    """Format an event, such as ``n2 -> n1 Accepted 3.n1 slots 7..7``."""
    match event:
        case PeerMessages(peer, messages):
            return "; ".join(describe_message(peer, node, message) for message in messages)
        case ClientMessages(client, messages):
            return f"client {client}: {'; '.join(map(_brief, messages))}"
        case JobDone(_, error):
            return f"JobDone {error}".rstrip()
    return _brief(event)


def frame_line(client: int, frame: bytes) -> str:
    """Format a frame that is sent to a client, such as ``client 4 is told Replies session=7 ...``."""
    messages: list[Any] = decode_payload(Kind.NODE, frame[HEADER_BYTES:], list)
    return f"client {client} is told {'; '.join(map(_brief, messages))}"


def job_line(job: Job) -> str:
    """Format a state job, such as ``begins StoreChunk 1f3a99e0 at slot 40, bytes 0..4096``."""
    match job:
        case BeginInstall(chunk) | StoreChunk(chunk) | PrepareInstall(chunk):
            end = chunk.position + len(chunk.data)
            rest = f" {chunk.snapshot.hex()[:8]} at slot {chunk.applied_through}, bytes {chunk.position}..{end}"
        case ReadChunk(snapshot, target, position):
            rest = f" {snapshot.name.hex()[:8]} for {requester_name(target)} from byte {position}"
        case OpenSnapshot(asked):
            rest = f" for {requester_name(asked.target)}"
        case _:
            rest = ""
    return f"begins {type(job).__name__}{rest}"


def log_line(event: str, facts: Mapping[str, Any]) -> str:
    """Format a log event, such as ``says became_leader ballot=3.n1``. Only the core's events keep their reason."""
    fields = (f" {key}={value}" for key, value in facts.items() if key != "reason" or event in _NOTICES)
    return f"says {event}{''.join(fields)}"


def _brief(value: Any) -> str:
    """Format a struct's name and fields, with sizes in place of bytes and without the omitted fields."""
    names = [name for name in value.__struct_fields__ if name not in _OMITTED_FIELDS]
    return " ".join([type(value).__name__, *(f"{name}={_size(getattr(value, name))}" for name in names)])


def _size(value: Any) -> str:
    match value:
        case bytes():
            return f"{len(value)} bytes"
        case list() | tuple():
            total = sum(len(one) for one in value if isinstance(one, bytes))
            return f"{len(value)} of {total} bytes" if total else str(len(value))
        case msgspec.Struct():
            return _brief(value)
    return str(value)


def summary_line(driver: Driver) -> str:
    """Summarize the driver's state between iterations in one line, which replay compares to detect divergence."""
    replica = driver.replica
    return (
        f"promise {replica.promise}, {replica.role.name.lower()}, chosen through {replica.chosen_through}, applied "
        f"through {driver.applied_through}, compacted through {replica.compacted_through}, "
        f"{'due at once' if driver.is_due else f'due at {driver.deadline_s!r}'}"
    )
