"""A session's two queues: ``Backlog`` for unsent calls, and ``Pending`` for numbered commands that await a reply.

Both also hold groups of calls (``CallGroup``). Every method that returns calls splits the groups among them.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator

from replog.apply.outcomes import Replies
from replog.client.pending_submits import Call, CallGroup, Receipt, Timing

type CommandPosition = tuple[int, int]
"""A command's position among all commands of a client: (session generation, sequence number)."""

_RESENT_RUN_COMMANDS = 128
"""A resent submission takes no further call after this many commands.

A submission is answered only when all of its commands have run. If a long queue were resent as one, its oldest calls
would wait for its newest, and could miss their timeouts.
"""

_new_tuple = tuple.__new__
"""Creates a named tuple at half the cost of its own constructor, which is a Python wrapper around this."""


class Pending:
    """The in-flight commands of a session, by sequence number. Replies may arrive out of order and leave holes."""

    def __init__(self) -> None:
        self.calls: dict[int, Call | CallGroup] = {}
        """The call or group of each sequence number, in ascending order."""
        self.bytes = 0
        """The total size of the payloads in flight."""
        self.next_sequence = 1
        """The sequence number of the next new command. Every command in flight has a lower one."""
        self._first = 1
        """Caches the lowest key of ``calls``. Asking the dict would rescan all deleted entries at its front each time.
        """
        self.timing: tuple[int, Timing] | None = None
        """The slot and latency breakdown of the latest ``SlotTiming`` message."""
        self.doubtful: set[int] = set()
        """Sequence numbers that a node other than the current leader may hold."""
        self.abandoned_through = 0
        """The highest sequence number whose caller gave up before the reply."""
        self.unresolved_from = 0
        """The lowest unanswered sequence number that is no longer resent but may still run; 0 if there is none."""
        self.generation = 0
        """The session generation: how often the sequence numbers have restarted."""

    @property
    def first(self) -> int:
        """The lowest sequence number in flight, or ``next_sequence`` if there is none."""
        if not self.calls:
            self._first = self.next_sequence
        while self._first < self.next_sequence and self._first not in self.calls:
            self._first += 1
        return self._first

    @property
    def first_open(self) -> int:
        """The lowest sequence number whose outcome is still open. All earlier commands were answered or can no longer
        run.
        """
        return min(self.first, self.unresolved_from or self.first)

    def adopt(self, call: Call) -> None:
        """Record a call of one command that an ``IdleExchange`` has sent under the next sequence number."""
        call.first_sequence = self.next_sequence
        self.calls[call.first_sequence] = call
        self.bytes += len(call.payloads[0])
        self.next_sequence += 1

    def abandon_call(self, call: Call) -> None:
        """Record that the caller of ``call`` gave up while its sent commands were unanswered.

        The commands may still run, so later linearizable reads wait for their outcome.
        """
        if call.is_sent and call.left:
            self.abandoned_through = max(self.abandoned_through, call.first_sequence + len(call.payloads) - 1)

    def settle(self, message: Replies, wake: Callable[[Call | CallGroup], None]) -> None:
        """Store each reply in its call or group, and wake those that are complete."""
        first = message.first_sequence
        slot = message.slot
        session = message.session
        sequences = range(first, first + len(message.replies))
        timing = self.timing[1] if self.timing is not None and self.timing[0] == slot else None
        to_offset = message.first_offset - first
        receipts = [
            _new_tuple(Receipt, (reply, slot, sequence + to_offset, timing, session, sequence))
            for sequence, reply in enumerate(message.replies, first)
        ]
        group = self.calls.get(first)
        if (
            isinstance(group, CallGroup)
            and (group.first_sequence, len(group.payloads)) == (first, len(receipts))
            and not (group.calls or message.failed)
        ):
            for sequence in sequences:
                del self.calls[sequence]
            self.bytes -= sum(map(len, group.payloads))
            group.receipts = receipts
            wake(group)
        else:
            self._settle_each(receipts, {first + position for position in message.failed}, wake)
        if self.doubtful:
            self.doubtful.difference_update(sequences)

    def _settle_each(self, receipts: list[Receipt], failed: set[int], wake: Callable[[Call], None]) -> None:
        calls = self.calls
        for receipt in receipts:
            sequence = receipt.sequence
            call = calls.get(sequence)
            if call is None:
                continue
            if isinstance(call, CallGroup):
                call = self.call_of(sequence)
            del calls[sequence]
            index = sequence - call.first_sequence
            self.bytes -= len(call.payloads[index])
            if sequence in failed:
                call.fail(index, receipt.reply, receipt.slot, receipt.offset)
            else:
                call.results[index] = receipt
            call.left -= 1
            if not call.left and not call.is_abandoned:
                wake(call)

    def call_of(self, sequence: int) -> Call:
        """Return the call that owns a sequence number in flight. If a group owns it, replace the group by its calls."""
        call = self.calls[sequence]
        if isinstance(call, Call):
            return call
        self.calls.update(enumerate(call.split(), call.first_sequence))
        return call.calls[sequence - call.first_sequence]

    def from_number(self, first: int) -> list[int]:
        return [sequence for sequence in self.calls if sequence >= first]

    def runs(self, sequences: Iterable[int]) -> Iterator[tuple[int, list[bytes]]]:
        """Group ascending sequence numbers into consecutive runs, and yield each run's first number and payloads."""
        first = 0
        run = list[bytes]()
        for sequence in sequences:
            call = self.call_of(sequence)
            is_full = len(run) >= _RESENT_RUN_COMMANDS and sequence == call.first_sequence
            if is_full or sequence != first + len(run):
                if run:
                    yield first, run
                first = sequence
                run = []
            run.append(call.payloads[sequence - call.first_sequence])
        if run:
            yield first, run

    def calls_of(self, sequences: Iterable[int]) -> list[Call]:
        """Return the distinct calls that own these sequence numbers, in order."""
        return list({call.first_sequence: call for call in map(self.call_of, sequences)}.values())

    def is_whole_and_certain(self, call: Call) -> bool:
        """Return whether all commands of ``call`` are unanswered and were sent only to the current leader.

        If so, a refusal from that leader proves that no command of the call ran.
        """
        numbers = range(call.first_sequence, call.first_sequence + len(call.payloads))
        return self.doubtful.isdisjoint(numbers) and all(number in self.calls for number in numbers)

    def doubt_all(self) -> None:
        self.doubtful.update(self.calls)

    def take_back(self, sequences: Iterable[int]) -> None:
        """Remove commands that definitely did not run and will not be resent under these numbers."""
        for sequence in sequences:
            call = self.call_of(sequence)
            del self.calls[sequence]
            self.bytes -= len(call.payloads[sequence - call.first_sequence])
            self.doubtful.discard(sequence)

    def stop_resending(self, sequences: Iterable[int]) -> None:
        """Stop resending commands that may still run. ``sequences`` must be in ascending order."""
        sequences = list(sequences)
        if sequences:
            self.unresolved_from = min(sequences[0], self.unresolved_from or sequences[0])
            self.take_back(sequences)

    def restart(self) -> None:
        """Clear the queue and restart the sequence numbers at 1 for a new session."""
        self.calls.clear()
        self.doubtful.clear()
        self.bytes = self.abandoned_through = self.unresolved_from = 0
        self.generation += 1
        self.next_sequence = self._first = 1


class Backlog:
    """The queue of calls that have not been sent yet. Their commands have no sequence numbers and cannot have run."""

    def __init__(self) -> None:
        self.calls: deque[Call | CallGroup] = deque()
        self.commands = 0
        """The number of queued commands, not counting cancelled calls."""
        self.is_any_gone = False

    def __iter__(self) -> Iterator[Call]:
        for call in self.calls:
            yield from call.split() if isinstance(call, CallGroup) else (call,)

    def join(self, payload: bytes, deadline_s: float) -> CallGroup:
        """Append one command to the newest queued batch of ``submit`` calls, or to a new one. Return the batch."""
        group = self.calls[-1] if self.calls else None
        if not isinstance(group, CallGroup) or group.calls:
            group = CallGroup()
            self.calls.append(group)
        group.payloads.append(payload)
        group.deadlines_s.append(deadline_s)
        group.waiters.append(None)
        self.commands += 1
        return group

    def add(self, call: Call) -> None:
        self.calls.append(call)
        self.commands += len(call.payloads)
        call.is_queued = True

    def forget(self, call: Call) -> None:
        """Release the queue capacity of a cancelled call. ``drop_unwanted`` removes the call later."""
        if call.is_queued:
            call.is_queued = False
            self.commands -= len(call.payloads)
            self.is_any_gone = True

    def put_back(self, call: Call) -> None:
        """Requeue a call at the front, without the numbers of its old session, if its caller is still waiting."""
        if call.is_waited_for:
            call.first_sequence = 0
            self.add(call)
            self.calls.rotate(1)

    def number(self, pending: Pending, commands_max: float, bytes_max: float) -> list[bytes]:
        """Assign sequence numbers to queued commands and move them to ``pending``, until an in-flight limit is reached.

        Return the payloads of the moved commands, in order.
        """
        payloads: list[bytes] = []
        waiting = self.calls
        in_flight = pending.calls
        while waiting and len(in_flight) < commands_max and pending.bytes < bytes_max:
            call = waiting.popleft()
            count = len(call.payloads)
            size = sum(map(len, call.payloads))
            if isinstance(call, CallGroup):
                # One call may exceed the limits, but a group may not.
                if call.calls or len(in_flight) + count > commands_max or pending.bytes + size > bytes_max:
                    waiting.extendleft(reversed(call.split()))
                    continue
                self.commands -= count
            else:
                self.commands -= count if call.is_queued else 0
                call.is_queued = False
                if not call.is_waited_for:
                    continue
            call.first_sequence = pending.next_sequence
            pending.next_sequence += count
            pending.bytes += size
            for sequence in range(call.first_sequence, pending.next_sequence):
                in_flight[sequence] = call
            payloads += call.payloads
        return payloads

    def clear(self) -> list[Call]:
        """Remove and return all calls."""
        calls = list(self)
        self.calls = deque()
        self.commands = 0
        self.is_any_gone = False
        for call in calls:
            call.is_queued = False
        return calls

    def drop_unwanted(self) -> None:
        """Remove the calls that were cancelled or have already failed."""
        for call in self.clear():
            if call.is_waited_for:
                self.add(call)
