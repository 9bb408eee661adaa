"""The records of ``submit`` and ``submit_many`` calls, and the receipts of their commands.

A ``Call`` has one caller. ``submit`` calls that are made together usually succeed together, so they share one
``CallGroup``. The group is split into a ``Call`` per caller when their outcomes can differ.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from replog.errors import CommandFailed, ReplogError
from replog.paxos.ballot import node_name
from replog.wire.client_messages import SlotTiming

from .waiters import Parked, ParkedGroup


class Timing(NamedTuple):
    """The latency of a command at the leader, by stage, in seconds. All commands of a slot share these values.

    Any further latency that the caller saw was spent in the network, the client or the leader's event loop.

    Attributes:
        queue_s: From the arrival of the slot's first command until the slot was proposed. Later commands waited less.
        log_write_s: From the proposal until the slot was durable in the leader's log.
        quorum_s: From then until a quorum had accepted the slot.
        apply_s: From then until the state machine had applied the slot.
        decisive: The node whose vote completed the quorum, such as ``"n2"``.
    """

    queue_s: float
    log_write_s: float
    quorum_s: float
    apply_s: float
    decisive: str

    @property
    def total_s(self) -> float:
        """The sum of the four stages, in seconds."""
        return self.queue_s + self.log_write_s + self.quorum_s + self.apply_s


def timing_of(message: SlotTiming) -> Timing:
    """Convert a wire ``SlotTiming`` in microseconds to a ``Timing`` in seconds."""
    return Timing(
        message.queue_us / 1e6,
        message.log_write_us / 1e6,
        message.quorum_us / 1e6,
        message.apply_us / 1e6,
        node_name(message.decisive),
    )


class Receipt(NamedTuple):
    """The result of a successfully applied command.

    Attributes:
        reply: The value that the state machine's ``apply`` returned.
        slot: The log slot in which the command ran.
        offset: The position in the slot's execution order. It counts session openings and skips duplicates, so it is
            not an index into ``DecodedEntry.commands``.
        timing: The latency breakdown, if ``ClientOptions.timing`` is set. None if the leader changed meanwhile, or if
            the reply came only after a retry.
        session: The id of the client session, as in ``LoggedCommand``.
        sequence: The command's sequence number in that session, as in ``LoggedCommand``.
    """

    reply: bytes
    slot: int
    offset: int
    timing: Timing | None = None
    session: int = 0
    sequence: int = 0


class Call(Parked):
    """The commands of one ``submit`` or ``submit_many`` call. The caller waits until all of them have a result.

    Args:
        payloads: The commands, in order.
        deadline_s: When the call times out, on the I/O loop's clock.
    """

    __slots__ = ("deadline_s", "error", "first_sequence", "is_abandoned", "is_queued", "left", "payloads", "results")

    def __init__(self, payloads: Sequence[bytes], deadline_s: float) -> None:
        self.waiter = None
        self.payloads = payloads
        self.deadline_s = deadline_s
        self.first_sequence = 0
        self.results: list[Receipt | CommandFailed | None] = [None] * len(payloads)
        """The result of each command; None until its reply arrives."""
        self.left = len(payloads)
        self.error: ReplogError | None = None
        """The error to raise: the first command failure, or the reason why some replies are missing."""
        self.is_abandoned = False
        """Whether the caller was cancelled. Sent commands are still resent, because sequence numbers must have no gaps.
        """
        self.is_queued = False
        """Whether the call is in the backlog and counts towards ``waiting_commands_max``."""

    def abandon(self) -> None:
        self.is_abandoned = True

    def leave(self, raise_cancel: object = None) -> Any:
        """Abandon the call as soon as its task is cancelled, so that an unsent command is not sent."""
        self.abandon()
        return super().leave(raise_cancel)

    @property
    def is_waited_for(self) -> bool:
        """Whether the caller is still waiting for a result."""
        return self.left > 0 and not self.is_abandoned

    @property
    def is_sent(self) -> bool:
        """Whether any of the commands may have reached a leader."""
        return self.first_sequence > 0

    def end(self, error: ReplogError) -> bool:
        """Fail the call with ``error``. Return whether a caller was waiting and must be woken."""
        if not self.is_waited_for:
            return False
        self.error = error
        self.left = 0
        return True

    def fail(self, index: int, reply: bytes, slot: int, offset: int) -> None:
        """Record that the state machine raised an exception for command ``index``. Other commands still run."""
        text = reply.decode(errors="replace")
        count = len(self.payloads)
        which = f"command {index + 1} of {count}" if count > 1 else "the command"
        message = f"{which} failed in the state machine, its writes undone (slot {slot}): {text}"
        error = self.results[index] = CommandFailed(message, slot=slot, offset=offset, text=text)
        self.error = self.error or error


class CallGroup(ParkedGroup):
    """Concurrent ``submit`` calls that the client batches into one object, to save per-call overhead.

    Each list has one item per caller. A group covers only the case in which all its commands succeed in one reply. A
    retry, a cancellation, a timeout or a failed command first splits the group into individual ``Call`` objects, so the
    rules for those cases exist only for ``Call``.
    """

    __slots__ = ("calls", "deadlines_s", "first_sequence", "payloads", "receipts")

    def __init__(self) -> None:
        self.payloads: list[bytes] = []
        self.deadlines_s: list[float] = []
        self.waiters = []
        self.first_sequence = 0
        self.receipts: Sequence[Receipt] = ()
        """Empty unless the group was answered as one."""
        self.calls: Sequence[Call] = ()
        """Empty until the group is split. They then hold the state, and the queues replace the group by them."""

    def split(self) -> Sequence[Call]:
        """Split this batch of ``submit`` calls into one ``Call`` per caller, each with the batch's progress so far.

        Repeating this returns the same objects.
        """
        if not self.calls:
            self.calls = [self._new_call(index) for index in range(len(self.payloads))]
        return self.calls

    def _new_call(self, index: int) -> Call:
        call = Call((self.payloads[index],), self.deadlines_s[index])
        call.waiter = self.waiters[index]
        if self.first_sequence:
            call.first_sequence = self.first_sequence + index
        else:
            call.is_queued = True
        if self.receipts:
            call.results[0] = self.receipts[index]
            call.left = 0
        return call

    def leave(self, index: int, raise_cancel: object = None) -> Any:
        """Abandon the call of caller ``index``, whose task was cancelled, so that an unsent command is not sent."""
        return self.split()[index].leave(raise_cancel)
