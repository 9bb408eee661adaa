"""Checks the reads that a node answers without leading: read indexes on followers, and ``min_slot``.

``linearizability`` checks what the clients receive. These checks look at the node, so they also catch an answer that
happened to be right, or that a client detected and retried.
"""

from replog.paxos.ballot import Slot
from replog.paxos.effects import ReadReady
from replog.wire.client_messages import Query, QueryAnswers

from .violations import violation


class ReadIndexChecker:
    """Checks that each read index of one process covers every slot that was chosen anywhere before the read began."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._floors: dict[int, Slot] = {}

    def on_read(self, read_id: int, chosen_anywhere: Slot) -> None:
        self._floors[read_id] = chosen_anywhere

    def on_ready(self, ready: ReadReady) -> bool:
        """Check that a follower read's index covers every slot that was chosen before the read began.

        Returns False if ``ready`` is not for reads that this node began as a follower.
        """
        floors = [self._floors.pop(read_id) for read_id in ready.read_ids if read_id in self._floors]
        if floors and ready.slot < max(floors):
            raise violation(
                "follower read",
                f"{self._name} got the stale read index {ready.slot}: "
                f"slot {max(floors)} was chosen before the read began",
            )
        return bool(floors)


class MinSlotChecker:
    """Checks that a node answers the reads of one connection only from a state that includes their ``min_slot``."""

    def __init__(self) -> None:
        self._min_slots: dict[int, int] = {}

    def on_query(self, query: Query) -> None:
        if query.min_slot:
            read_ids = range(query.first_id, query.first_id + len(query.requests))
            self._min_slots.update(dict.fromkeys(read_ids, query.min_slot))

    def on_answers(self, answers: QueryAnswers) -> None:
        min_slot = self._min_slots.get(answers.first_id, 0)
        if answers.applied_through < min_slot:
            raise violation(
                "min slot",
                f"a read that must see slot {min_slot} was answered from the older slot {answers.applied_through}",
            )
