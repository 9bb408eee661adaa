"""Decode the log entries that ``Client.follow`` yields into commands and membership changes."""

from collections.abc import Mapping
from typing import Literal

import attrs

from replog.apply.old_slots.first_release_submissions import decode_logged_submission
from replog.apply.submission_format import Commands, MalformedSubmission, Repairs
from replog.paxos.ballot import node_name
from replog.paxos.membership import Membership
from replog.paxos.values import Batch, MalformedValue, NoOp, decode_value
from replog.wire.client_messages import LogEntry

type EntryKind = Literal["commands", "no-op", "membership", "malformed"]


@attrs.frozen(kw_only=True)
class LoggedCommand:
    """A command as it was proposed in the log. Its presence does not prove that it was applied.

    A retried command can appear several times with the same session and sequence number. It ran at most once, and not
    necessarily at its first occurrence. Replaying these commands may therefore produce a different state;
    use ``Client.watch`` for an exact copy.

    Attributes:
        session: The id of the client session, as in ``Receipt``.
        sequence: The command's sequence number in that session, as in ``Receipt``.
        payload: The bytes that the client submitted.
    """

    session: int
    sequence: int
    payload: bytes


@attrs.frozen(kw_only=True)
class DecodedEntry:
    """The decoded contents of one log slot.

    Attributes:
        slot: The slot number, starting at 1.
        kind: ``"commands"``; ``"no-op"``, with which a new leader fills gaps; ``"membership"``; or ``"malformed"`` for
            a value that this release cannot decode, which every replica skips.
        time_ms: The proposing leader's timestamp in milliseconds since the Unix epoch. None unless the kind is
            ``"commands"``.
        commands: The commands in order, without the requests that open or close sessions. Empty for other kinds.
        voters: For a membership entry, the names of the voters.
        learners: For a membership entry, the names of the learners.
        version: For a membership entry, its version. A new leader's first entry repeats the previous version and
            changes nothing.
        addresses: For a membership entry, the member addresses that the log records, by name.
    """

    slot: int
    kind: EntryKind
    time_ms: int | None = None
    commands: tuple[LoggedCommand, ...] = ()
    voters: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    version: int | None = None
    addresses: Mapping[str, str] = attrs.field(factory=dict)


def decode_entry(entry: LogEntry) -> DecodedEntry:
    """Decode a log entry. An undecodable value gives the kind ``"malformed"`` instead of an exception.

    Args:
        entry: An entry from ``Client.follow``.

    Raises:
        TypeError: ``entry`` is not a ``LogEntry``.
    """
    if not isinstance(entry, LogEntry):
        raise TypeError(f"entry must be a replog.LogEntry from follow(), not {type(entry).__name__}")
    try:
        value = decode_value(entry.value)
    except MalformedValue:
        return DecodedEntry(slot=entry.slot, kind="malformed")
    match value:
        case NoOp():
            return DecodedEntry(slot=entry.slot, kind="no-op")
        case Membership():
            return DecodedEntry(
                slot=entry.slot,
                kind="membership",
                voters=tuple(map(node_name, value.voters)),
                learners=tuple(map(node_name, value.learners)),
                version=value.version,
                addresses={node_name(member.node): member.address for member in value.described if member.address},
            )
        case Batch():
            commands = tuple(*_commands(data) for data in value.submissions)
            return DecodedEntry(slot=entry.slot, kind="commands", time_ms=value.time_ms, commands=commands)


def _commands(submission: bytes) -> list[LoggedCommand]:
    try:
        decoded = decode_logged_submission(submission)
    except MalformedSubmission:
        return []
    if not isinstance(decoded, Commands) or isinstance(decoded, Repairs):
        return []
    return [
        LoggedCommand(session=decoded.session, sequence=sequence, payload=payload)
        for sequence, payload in enumerate(decoded.payloads, decoded.first_sequence)
    ]
