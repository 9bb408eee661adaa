"""A session's two queues: ``Backlog`` for unsent calls, and ``Pending`` for numbered commands that await a reply."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator

from replog.apply.outcomes import Replies
from replog.client.call import Call, Receipt, Timing

CommandPosition = tuple[int, int]
"""A command's position among all commands of a client: (session generation, sequence number)."""

_new_tuple = tuple.__new__
"""Creates a named tuple at half the cost of its own constructor, which is a Python wrapper around this."""


class Pending:
    """The in-flight commands of a session, by sequence number. Replies may arrive out of order and leave holes."""

    def __init__(self) -> None:
        self.calls: dict[int, Call] = {}
        """The call of each sequence number, in ascending order."""
        self.bytes = 0
        self.next_sequence = 1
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

    def abandon_call(self, call: Call) -> None:
        """Record that the caller of ``call`` gave up while its sent commands were unanswered.

        The commands may still run, so later linearizable reads wait for their outcome.
        """
        if call.is_sent and call.left:
            self.abandoned_through = max(self.abandoned_through, call.first_sequence + len(call.payloads) - 1)

    def settle(self, message: Replies, wake: Callable[[Call], None]) -> None:
        """Store each reply in its call and wake the calls that are complete. This is the client's hot loop."""
        calls = self.calls
        sequence, slot, offset = message.first_sequence, message.slot, message.first_offset
        session, failed = message.session, frozenset(message.failed)
        timing = self.timing[1] if self.timing is not None and self.timing[0] == slot else None
        settled_bytes = 0
        for position, reply in enumerate(message.replies):
            call = calls.pop(sequence, None)
            if call is not None:
                index = sequence - call.first_sequence
                settled_bytes += len(call.payloads[index])
                if position in failed:
                    call.fail(index, reply, slot, offset)
                else:
                    call.results[index] = _new_tuple(Receipt, (reply, slot, offset, timing, session, sequence))
                call.left -= 1
                if not call.left and not call.is_abandoned:
                    wake(call)
            sequence += 1
            offset += 1
        self.bytes -= settled_bytes
        if self.doubtful:
            self.doubtful.difference_update(range(message.first_sequence, sequence))

    def from_number(self, first: int) -> list[int]:
        return [sequence for sequence in self.calls if sequence >= first]

    def runs(self, sequences: Iterable[int]) -> Iterator[tuple[int, list[bytes]]]:
        """Group ascending sequence numbers into consecutive runs, and yield each run's first number and payloads."""
        first, run = 0, list[bytes]()
        for sequence in sequences:
            if sequence != first + len(run):
                if run:
                    yield first, run
                first, run = sequence, []
            call = self.calls[sequence]
            run.append(call.payloads[sequence - call.first_sequence])
        if run:
            yield first, run

    def calls_of(self, sequences: Iterable[int]) -> list[Call]:
        """Return the distinct calls that own these sequence numbers, in order."""
        return list({call.first_sequence: call for call in map(self.calls.__getitem__, sequences)}.values())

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
            call = self.calls.pop(sequence)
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
        self.calls: deque[Call] = deque()
        self.commands = 0
        """The number of queued commands, not counting cancelled calls."""
        self.is_any_gone = False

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
        waiting, in_flight = self.calls, pending.calls
        sequence, in_flight_bytes, taken = pending.next_sequence, pending.bytes, 0
        while waiting and len(in_flight) < commands_max and in_flight_bytes < bytes_max:
            call = waiting.popleft()
            if not call.is_queued:
                continue
            call.is_queued = False
            taken += len(call.payloads)
            if call.is_abandoned or not call.left:
                continue
            call.first_sequence = sequence
            for payload in call.payloads:
                in_flight[sequence] = call
                in_flight_bytes += len(payload)
                sequence += 1
            payloads += call.payloads
        pending.next_sequence, pending.bytes = sequence, in_flight_bytes
        self.commands -= taken
        return payloads

    def clear(self) -> list[Call]:
        """Remove and return all calls."""
        calls, self.calls = self.calls, deque()
        self.commands, self.is_any_gone = 0, False
        for call in calls:
            call.is_queued = False
        return list(calls)

    def drop_unwanted(self) -> None:
        """Remove the calls that were cancelled or have already failed."""
        for call in self.clear():
            if call.is_waited_for:
                self.add(call)
