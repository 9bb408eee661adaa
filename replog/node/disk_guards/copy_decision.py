"""The copy decision: which of two processes with the same data directory is the member (P9).

A snapshot of a whole disk has its original's node id, incarnation and certificate. So each run of a node also has a
random *process id*. The member is the process that answers at the member's address.

These functions do no I/O. ``copy_guard`` applies the first to a node's peers, and ``embedding.copy_check`` applies the
second to the node itself.

These rules keep a copy out:

- A peer that has refused a copy keeps refusing it. Otherwise the copy would take over during its original's next
  restart.
- A peer's refusal never stops a node, because that peer may belong to a cluster of copies. Instead each node asks at
  its own address until it has met itself there.
- If another process with its disk answers there twice, 5 s apart, the node exits and marks its directory as a copy. The
  mark keeps a supervisor from restarting the copy until its original is down.
- A node whose configured address differs from the logged one also asks before it listens, and then one answer is
  enough. Otherwise its clients would be redirected to the original cluster.
- An abstaining node does not move its address, and does not raise a position that a peer remembers from before. So an
  outdated copy cannot make its original look rolled back.

Some copies exit late or never:

- A copy that finds itself at its own address keeps running, without a quorum. That happens if its host resolves the
  node's name to itself. It also happens if its settings give it a new address and the log has none. A cluster from
  ``replog init`` logs its addresses only at its first change of members. To log them earlier, run
  ``replog member set-address`` with the current addresses.
- A copy that cannot reach its original, as behind a firewall, keeps asking. Its pauses grow to a minute.
"""

import enum

import attrs


@attrs.frozen
class Occupant:
    """The process that answers at a member's address with that member's cluster, node id and incarnation.

    Attributes:
        is_abstaining: Whether it distrusts its own disk. It may then be the outdated one of two processes.
    """

    process: bytes
    is_abstaining: bool = False


class Admission(enum.Enum):
    """What a node does with a process that calls it as a member."""

    ACCEPT = enum.auto()
    REFUSE_COPY = enum.auto()
    """Another process answers at the member's address. Refuse the caller, and remember it as a copy."""
    REFUSE_WHILE_OCCUPIED = enum.auto()
    """Another process answers at the member's address, but the caller may be the one with the newest votes."""
    REFUSE_WHILE_CONNECTED = enum.auto()
    """No process answers at the member's address, and another process is connected as the member."""
    REFUSE_KNOWN_COPY = enum.auto()
    """No process answers at the member's address, but another one did at an earlier call of this caller."""


def admission_of(
    caller: bytes, occupant: Occupant | None, connected: bytes | None, earlier: Admission | None
) -> Admission:
    """Decide whether a process may connect as a member.

    For example, n2 runs as process 7, and a clone of its VM calls as process 9. Process 7 answers at n2's address, so 9
    is a copy. Then n2 restarts for a deploy. Meanwhile no process answers, and 9 is still refused. n2 comes back as
    process 12, answers at its address, and is accepted.

    Args:
        caller: The caller's process id.
        occupant: The process that answers at the member's address, or None if none does.
        connected: The process that is connected as the member, or None if there is no connection.
        earlier: ``ACCEPT`` or ``REFUSE_COPY`` if that was ever decided for the caller, whichever came last.
    """
    if occupant is None:
        if connected not in (None, caller):
            return Admission.REFUSE_WHILE_CONNECTED
        if earlier is Admission.REFUSE_COPY:
            return Admission.REFUSE_KNOWN_COPY
        return Admission.ACCEPT
    if occupant.process == caller:
        return Admission.ACCEPT
    # A member that has moved can lose its old address to the old host for a while. It must get in again afterwards.
    if earlier is Admission.ACCEPT or occupant.is_abstaining:
        return Admission.REFUSE_WHILE_OCCUPIED
    return Admission.REFUSE_COPY


class AddressFinding(enum.Enum):
    """What a node learns from asking at its own address."""

    ITSELF = enum.auto()
    """The node is the member, and need not ask again."""
    NOTHING = enum.auto()
    """No process answers, or the one that answers may be outdated."""
    ANOTHER = enum.auto()
    """Another process answers. It may be an outdated one that has not learned that yet."""
    ORIGINAL = enum.auto()
    """The same other process has answered twice in a row, so this node is a copy."""


def finding_of(own: bytes, occupant: Occupant | None, previous: Occupant | None) -> AddressFinding:
    """Decide what the answer at a node's own address means.

    For example, n2 has moved to a new host and runs as process 9. The old host wakes up, and its process 7 answers at
    the address in the log: ``ANOTHER``. Its peers tell 7 that it has missed votes, so at the next question it abstains
    or is gone: ``NOTHING``. If 7 answers again and still trusts its disk, 9 is the copy: ``ORIGINAL``.

    Args:
        own: The node's process id.
        occupant: The process that answers now, or None if none does.
        previous: The process that answered the previous question, or None.
    """
    if occupant is None:
        return AddressFinding.NOTHING
    if occupant.process == own:
        return AddressFinding.ITSELF
    if occupant.is_abstaining:
        return AddressFinding.NOTHING
    if occupant == previous:
        return AddressFinding.ORIGINAL
    return AddressFinding.ANOTHER
