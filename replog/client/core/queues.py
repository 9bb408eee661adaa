"""Commands that have a number and no answer, and calls that wait for numbers: a session's two queues."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator

from replog.apply.outcomes import Replies
from replog.client.call import Call, Receipt, Timing

Place = tuple[int, int]
"""Where a command stands among all of one client: which session's it is, and its number there."""

_new_tuple = tuple.__new__
"""A named tuple's own constructor is Python that calls this, at twice the cost."""


class Pending:
    """What is under way in a session, by number. Replies may come out of turn, so there may be holes."""

    def __init__(self) -> None:
        self.calls: dict[int, Call] = {}
        """Ascending, since numbers are given in order and never again."""
        self.bytes = 0
        self.next_sequence = 1
        self._first = 1
        """Goes up only: a dict steps over all that has left it at the front, each time that it is asked for its first
        entry."""
        self.timing: tuple[int, Timing] | None = None
        """Where the time of a slot went, as was told last."""
        self.doubtful: set[int] = set()
        """Numbers that somebody else than the leader that was asked last may have."""
        self.forsaken_through = 0
        """The last number whose caller has gone without an answer."""
        self.let_go_from = 0
        """From here on something has no answer, may be done, and is sent no more; 0: nothing."""
        self.life = 0
        """How often numbers have begun anew."""

    @property
    def first(self) -> int:
        """Everything below this number has been answered, or is sent no more."""
        if not self.calls:
            self._first = self.next_sequence
        while self._first < self.next_sequence and self._first not in self.calls:
            self._first += 1
        return self._first

    @property
    def first_open(self) -> int:
        """Everything below this number has been answered, or is surely not done."""
        return min(self.first, self.let_go_from or self.first)

    def forsake(self, call: Call) -> None:
        """Its caller goes without an answer."""
        if call.is_sent and call.left:
            self.forsaken_through = max(self.forsaken_through, call.first_sequence + len(call.payloads) - 1)

    def settle(self, message: Replies, wake: Callable[[Call], None]) -> None:
        """The hot loop of a client: everything that is done per reply is done here."""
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
        """Payloads of ascending numbers, as the first number and the payloads of each stretch without a hole."""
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
        """The calls of these numbers, each once, in order."""
        return list({call.first_sequence: call for call in map(self.calls.__getitem__, sequences)}.values())

    def is_whole_and_certain(self, call: Call) -> bool:
        """Whether none of the call has been answered, and nobody but the leader that was asked last may have it."""
        numbers = range(call.first_sequence, call.first_sequence + len(call.payloads))
        return self.doubtful.isdisjoint(numbers) and all(number in self.calls for number in numbers)

    def doubt_all(self) -> None:
        self.doubtful.update(self.calls)

    def take_back(self, sequences: Iterable[int]) -> None:
        """Let go of numbers that will not be sent again, and were not done."""
        for sequence in sequences:
            call = self.calls.pop(sequence)
            self.bytes -= len(call.payloads[sequence - call.first_sequence])
            self.doubtful.discard(sequence)

    def let_go(self, sequences: Iterable[int]) -> None:
        """The same of numbers that may be done yet, in ascending order."""
        sequences = list(sequences)
        if sequences:
            self.let_go_from = min(sequences[0], self.let_go_from or sequences[0])
            self.take_back(sequences)

    def restart(self) -> None:
        """Numbers begin anew, in another session."""
        self.calls.clear()
        self.doubtful.clear()
        self.bytes = self.forsaken_through = self.let_go_from = 0
        self.life += 1
        self.next_sequence = self._first = 1


class Backlog:
    """Calls that have no numbers: definitely not done."""

    def __init__(self) -> None:
        self.calls: deque[Call] = deque()
        self.commands = 0
        """Of those whose callers have not gone."""
        self.is_any_gone = False

    def add(self, call: Call) -> None:
        self.calls.append(call)
        self.commands += len(call.payloads)
        call.is_queued = True

    def forget(self, call: Call) -> None:
        """Its caller has gone: there is room for another one at once, and ``drop_unwanted`` does the rest."""
        if call.is_queued:
            call.is_queued = False
            self.commands -= len(call.payloads)
            self.is_any_gone = True

    def put_back(self, call: Call) -> None:
        """To the front, without its numbers, which are of a session that ends; if anybody still waits for it."""
        if call.is_waited_for:
            call.first_sequence = 0
            self.add(call)
            self.calls.rotate(1)

    def number(self, pending: Pending, commands_max: float, bytes_max: float) -> list[bytes]:
        """Give numbers to what waits, as long as less than this is under way; returns the payloads in order."""
        payloads: list[bytes] = []
        waiting, under_way = self.calls, pending.calls
        sequence, under_way_bytes, taken = pending.next_sequence, pending.bytes, 0
        while waiting and len(under_way) < commands_max and under_way_bytes < bytes_max:
            call = waiting.popleft()
            if not call.is_queued:
                continue
            call.is_queued = False
            taken += len(call.payloads)
            if call.is_abandoned or not call.left:
                continue
            call.first_sequence = sequence
            for payload in call.payloads:
                under_way[sequence] = call
                under_way_bytes += len(payload)
                sequence += 1
            payloads += call.payloads
        pending.next_sequence, pending.bytes = sequence, under_way_bytes
        self.commands -= taken
        return payloads

    def clear(self) -> list[Call]:
        """Let go of all of them, and return them."""
        calls, self.calls = self.calls, deque()
        self.commands, self.is_any_gone = 0, False
        for call in calls:
            call.is_queued = False
        return list(calls)

    def drop_unwanted(self) -> None:
        """Forget what waits for nobody."""
        for call in self.clear():
            if call.is_waited_for:
                self.add(call)
