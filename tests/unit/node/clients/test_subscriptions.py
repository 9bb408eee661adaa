"""A log subscriber that has caught up costs a node nothing until there are new slots."""

from collections.abc import Callable
from typing import Any, cast

import pytest

from replog.apply.metadata import Restored
from replog.node.clients.log_subscriptions import LogSubscriptions
from replog.node.clients.position import NodePosition
from replog.node.interface.authorization import ConnectedClient
from replog.node.interface.client_link import ClientLink
from replog.paxos.ballot import BALLOT_ZERO, Slot
from replog.paxos.messages import AcceptedSlot
from replog.wire.client_messages import REPLACED, Entries, Follow, RequestRefused


class Link:
    def __init__(self, number: int) -> None:
        self.number = number
        self.unsent_bytes = 0


class Position:
    """A fake node position that counts the reads of ``applied_through``."""

    def __init__(self) -> None:
        self.through = Slot(10)
        self.asked = 0
        self.genesis = b""
        self.restored: Restored | None = None
        self.gone = Slot(0)

    @property
    def applied_through(self) -> Slot:
        self.asked += 1
        return self.through

    def gone_through(self, _slot: Slot) -> Slot:
        return self.gone


class RecordingSender:
    def __init__(self) -> None:
        self.told: list[tuple[int, list[int]]] = []
        self.last: Any = None

    def say(self, link: Link, message: Any, _weight_bytes: int = 0) -> None:
        self.last = message
        if isinstance(message, Entries):
            self.told.append((link.number, [entry.slot for entry in message.entries]))

    def attempt(self, _link: Link, serve: Callable[..., int], *arguments: object) -> int:
        return serve(*arguments)


def new_subscriptions(position: Position, speaker: Any) -> LogSubscriptions:
    return LogSubscriptions(cast("NodePosition", position), send=speaker.say, attempt=speaker.attempt)


def read_log(first: Slot, last: Slot, _slots_max: int, _bytes_max: int) -> list[AcceptedSlot]:
    return [AcceptedSlot(Slot(slot), BALLOT_ZERO, 0, b"value") for slot in range(first, last + 1)]


def test_caught_up_subscribers_are_not_scanned_in_each_iteration() -> None:
    """Checking thousands of idle subscribers in each driver iteration would slow down all commands."""
    position, speaker = Position(), RecordingSender()
    followers = new_subscriptions(position, speaker)
    links = [Link(number) for number in range(100)]

    def follow(link: Link, credit: int) -> None:
        followers.follow(
            ConnectedClient(cast("ClientLink", link), "", frozenset()), Follow(10, credit, with_deltas=True), 100
        )

    def turn() -> list[tuple[int, list[int]]]:
        speaker.told.clear()
        followers.feed(read_log, lambda: False)
        return speaker.told

    for link in links:
        follow(link, 2)
    assert sorted(turn()) == [(link.number, [10]) for link in links]
    turn()
    position.asked = 0
    for _ in range(10):
        assert not turn()
    assert position.asked < 50

    position.through = Slot(12)
    links[7].unsent_bytes = 1
    assert sorted(turn()) == [(link.number, [11]) for link in links if link is not links[7]]
    assert not turn()
    links[7].unsent_bytes = 0
    assert turn() == [(7, [11])]
    follow(links[3], 5)
    assert turn() == [(3, [12])]


def test_a_subscriber_is_sent_the_genesis_once_as_soon_as_it_is_known() -> None:
    """A subscriber is sent the log's genesis once, even if it waits for a slot that the log has not reached."""
    position, speaker = Position(), RecordingSender()
    followers = new_subscriptions(position, speaker)
    followers.follow(
        ConnectedClient(cast("ClientLink", Link(1)), "", frozenset()), Follow(100, 10, with_deltas=True), 100
    )
    followers.feed(read_log, lambda: False)
    assert not speaker.told

    position.through, position.genesis = Slot(11), b"first"
    for _ in range(3):
        followers.feed(read_log, lambda: False)
    assert (speaker.told, speaker.last.genesis) == ([(1, [])], b"first")


@pytest.mark.parametrize(("wanted", "is_replaced"), [(7, False), (8, False), (9, True), (1_007, True), (1_008, False)])
def test_slots_skipped_by_a_restore_are_refused_as_replaced_not_compacted(wanted: int, is_replaced: bool) -> None:
    """A subscriber that asks for slots which a restore skipped is refused with ``REPLACED``.

    The restored state ends at slot 7 and lacks the old cluster's later commands, so reporting those slots as compacted
    would be wrong. The restored cluster's own slots can be compacted as usual.
    """
    position, speaker = Position(), RecordingSender()
    position.restored = Restored(b"before", Slot(7), 0, Slot(1_007))
    position.through, position.gone = Slot(1_020), Slot(1_010)
    followers = new_subscriptions(position, speaker)
    followers.follow(
        ConnectedClient(cast("ClientLink", Link(1)), "", frozenset()), Follow(wanted, 10, with_deltas=True), 100
    )
    followers.feed(read_log, lambda: False)
    if is_replaced:
        assert isinstance(speaker.last, RequestRefused)
        assert speaker.last.code == REPLACED
        assert "restored from a backup taken at slot 7 and" in speaker.last.reason
    else:
        assert speaker.last == Entries([], position.gone)
