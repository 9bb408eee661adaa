"""Commands of one caller, and what came of each."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from replog.errors import CommandFailed, ReplogError
from replog.paxos.ballot import node_name
from replog.wire.client_messages import SlotTiming


class Timing(NamedTuple):
    """Where the time of a command went at the leader, in seconds.

    What the caller waited for beyond that is the network's, the client's, or the leader's event loop's. All commands of
    a slot share it.

    Parameters
    ----------
    queue_s: from its arrival until it was proposed; of the slot's first command, so at least its own.
    log_write_s: from there until it was durable in the leader's own log.
    quorum_s: from there until a quorum had it.
    apply_s: from there until the state machine had run the slot.
    decisive: the node whose vote was missing last, ``n2``.
    """

    queue_s: float
    log_write_s: float
    quorum_s: float
    apply_s: float
    decisive: str

    @property
    def total_s(self) -> float:
        """All of it."""
        return self.queue_s + self.log_write_s + self.quorum_s + self.apply_s


def timing_of(told: SlotTiming) -> Timing:
    """As a caller reads it."""
    return Timing(
        told.queue_us / 1e6,
        told.log_write_us / 1e6,
        told.quorum_us / 1e6,
        told.apply_us / 1e6,
        node_name(told.decisive),
    )


class Receipt(NamedTuple):
    """What came of a command.

    Parameters
    ----------
    reply: what the state machine's ``apply`` returned.
    slot, offset: when it ran: in which slot, and which of those that ran there it was. What is opened counts too and
        repeats don't, so ``offset`` is no index of ``DecodedEntry.commands``.
    timing: where its time went, with ``ClientOptions(timing=True)``; None where the leader
        changed meanwhile, or the answer came only when it was asked for again.
    session, sequence: what the log calls the command: those of its ``LoggedCommand``.
    """

    reply: bytes
    slot: int
    offset: int
    timing: Timing | None = None
    session: int = 0
    sequence: int = 0


class Call:
    """Commands of one caller, who waits until something has come of all of them.

    Parameters
    ----------
    payloads: the commands, in order.
    deadline_s: when the caller gives up, on the clock of whoever drives the session.
    """

    __slots__ = ("deadline_s", "error", "first_sequence", "is_abandoned", "is_queued", "left", "payloads", "results")

    def __init__(self, payloads: Sequence[bytes], deadline_s: float) -> None:
        self.payloads = payloads
        self.deadline_s = deadline_s
        self.first_sequence = 0
        self.results: list[Receipt | CommandFailed | None] = [None] * len(payloads)
        """What came of each command; None while that is not known."""
        self.left = len(payloads)
        self.error: ReplogError | None = None
        """Why the call ended without all of its receipts: the first failure, or why some of them can't be had."""
        self.is_abandoned = False
        """The caller has gone; what was sent of it is still brought to its end, since numbers have no gaps."""

        self.is_queued = False
        """Whether it waits for numbers, and takes up room there."""

    def abandon(self) -> None:
        self.is_abandoned = True

    @property
    def is_waited_for(self) -> bool:
        """Whether the caller still wants to know what comes of it."""
        return self.left > 0 and not self.is_abandoned

    @property
    def is_sent(self) -> bool:
        """Whether any of it may have reached a leader."""
        return self.first_sequence > 0

    def end(self, error: ReplogError) -> bool:
        """Nobody works for it any more; returns whether somebody waits to hear so."""
        if not self.is_waited_for:
            return False
        self.error, self.left = error, 0
        return True

    def fail(self, index: int, reply: bytes, slot: int, offset: int) -> None:
        """The state machine raised for one of the commands; the others go on."""
        text, count = reply.decode(errors="replace"), len(self.payloads)
        which = f"command {index + 1} of {count}" if count > 1 else "the command"
        told = f"{which} failed in the state machine, its writes undone (slot {slot}): {text}"
        error = self.results[index] = CommandFailed(told, slot=slot, offset=offset, text=text)
        self.error = self.error or error
