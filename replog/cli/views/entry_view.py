"""Format a log slot as a line of text or as JSON fields.

The log does not interpret commands. A line previews the first one, as text if it is printable or a service's call,
and as hex otherwise.
"""

import datetime
import re
from typing import Any, assert_never

from msgspec.structs import asdict

from replog.apply.old_slots.first_release_submissions import decode_logged_submission
from replog.apply.submission_format import (
    CloseSession,
    Commands,
    ControlEntry,
    MalformedSubmission,
    OpenSession,
    SessionSettings,
)
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.membership import Membership
from replog.paxos.values import Batch, MalformedValue, NoOp, SlotValue, decode_value
from replog.support.wording import counted, shortened

lazy from .logged_calls import call_of

PREVIEW_CHARACTERS = 48


def entry_line(slot: int, value: bytes, first: str = "") -> str:
    """Format a slot as one line: number, log time, kind, size, and ``first`` or else a preview of the first command."""
    decoded = _decode(value)
    time = _time(decoded)
    return f"{slot:>11,}  {time:<24}  {_kind(decoded):<10}  {_summary(decoded, len(value), first)}".rstrip()


def entry_fields(slot: int, value: bytes) -> dict[str, Any]:
    """Return a slot's fields for ``--json``, including every command in full."""
    decoded = _decode(value)
    fields: dict[str, Any] = {"slot": slot, "kind": _kind(decoded), "bytes": len(value)}
    match decoded:
        case Membership():
            fields |= _members(decoded)
        case Batch():
            fields["time_ms"] = decoded.time_ms
            fields["submissions"] = [_submission(data) for data in decoded.submissions]
            if decoded.delta is not None:  # only `inspect` has it
                fields["delta"] = decoded.delta._asdict()
                del fields["delta"]["data"]
    return fields


def _decode(value: bytes) -> SlotValue | None:
    """Decode a slot's value, or return None if this release cannot decode it. Replicas skip such slots."""
    try:
        return decode_value(value)
    except MalformedValue:
        return None


def _kind(value: SlotValue | None) -> str:
    match value:
        case NoOp():
            return "no-op"
        case Batch():
            return "batch"
        case Membership():
            return "membership"
        case None:
            return "malformed"
        case _:
            assert_never(value)


def _time(value: SlotValue | None) -> str:
    """Format a slot's timestamp, or return a dash if it has none. Only slots with client commands have one."""
    time_ms = getattr(value, "time_ms", None)
    if time_ms is None:
        return "-"
    moment = datetime.datetime.fromtimestamp(time_ms / 1000, tz=datetime.UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _summary(value: SlotValue | None, size: int, first: str) -> str:
    match value:
        case Batch():
            return _batch_summary(value, size, first)
        case Membership():
            return members_text(value)
    return ""


def members_text(membership: Membership) -> str:
    """Format a membership, such as ``version 7: n1, n2 (witness), n4 (learner) at 10.0.0.4:7101``."""

    def text(node: NodeId) -> str:
        info = membership.described_as(node)
        kinds = []
        if node in membership.learners:
            kinds.append("learner")
        if info.is_witness:
            kinds.append("witness")
        kind = f" ({', '.join(kinds)})" if kinds else ""
        return node_name(node) + kind + (f" at {info.address}" if info.address else "")

    return f"version {membership.version}: {', '.join(map(text, membership.members))}"


def _members(membership: Membership) -> dict[str, Any]:
    """Return a membership's JSON fields, with the same keys as ``replog member list --json``."""
    return {
        "version": membership.version,
        "voters": list(map(node_name, membership.voters)),
        "learners": list(map(node_name, membership.learners)),
        "witnesses": list(map(node_name, membership.witnesses)),
        "addresses": {node_name(member.node): member.address for member in membership.described if member.address},
    }


def _batch_summary(batch: Batch, size: int, first: str) -> str:
    submissions = [_submission(data) for data in batch.submissions]
    payloads = [*submission.get("payloads", ()) for submission in submissions]
    parts = [counted(len(payloads), "command")] if payloads else []
    parts += sorted({submission["kind"].replace("_", " ") for submission in submissions} - {"commands"})
    if batch.delta is not None and batch.delta.part_count > 1:
        parts.append(f"part {batch.delta.number + 1} of {batch.delta.part_count} of a delta")
    shown = f"  {first or preview(payloads[0])}" if payloads else ""
    return f"{', '.join(parts) or 'no commands'}, {size:,} bytes{shown}"


def _submission(data: bytes) -> dict[str, Any]:
    """Decode a client submission to JSON fields. Undecodable bytes get the kind ``malformed``."""
    try:
        submission = decode_logged_submission(data)
    except MalformedSubmission:
        return {"kind": "malformed", "bytes": data}
    match submission:
        case Commands():
            return {
                "kind": "commands",
                "session": submission.session,
                "first_sequence": submission.first_sequence,
                "payloads": submission.payloads,
            }
        case OpenSession():
            return {"kind": "open_session", "key": submission.key}
        case CloseSession():
            return {"kind": "close_session", "session": submission.session}
        case SessionSettings():
            return {"kind": "session_settings", **asdict(submission)}
        case ControlEntry():
            return {"kind": re.sub(r"(?<=.)(?=[A-Z])", "_", type(submission).__name__).lower(), **asdict(submission)}
        case _:
            assert_never(submission)


def preview(payload: bytes) -> str:
    """Return a command as printable text, as a service's call or else as hex, cut to ``PREVIEW_CHARACTERS``."""
    try:
        text = payload.decode()
    except UnicodeDecodeError:
        text = _call_text(payload)
    shown = text if text.isprintable() and text else payload.hex()
    return shortened(shown, PREVIEW_CHARACTERS)


def _call_text(payload: bytes) -> str:
    """Format a call of a typed service like the arguments of ``replog call``. Return "" for any other payload."""
    return str(call_of(payload) or "")
