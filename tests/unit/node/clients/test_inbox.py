"""The inbox keeps each client's order and limits the memory that is not charged to a quota."""

import pytest

from replog.node.clients.inbox import ClientEvent, ClientInbox
from replog.node.clients.quotas import MemoryQuota
from replog.node.interface.events import ClientClosed, ClientMessages
from replog.wire.client_messages import Ping, Submit

MIB = 2**20


def frame(client: int, number: int, size: int = 10) -> ClientMessages:
    return ClientMessages(client, [Submit(number, bytes(size))])


def drain(inbox: ClientInbox) -> list[ClientEvent]:
    return [inbox.take() for _ in range(inbox.count)]


@pytest.mark.parametrize(
    "other", [frame(1, 0, MIB), ClientMessages(1, [Ping(1)]), ClientClosed(1)], ids=["large", "ping", "close"]
)
def test_a_small_submission_does_not_overtake_another_event_of_its_client(other: ClientEvent) -> None:
    quota = MemoryQuota(64 * MIB, 65_536)
    inbox, events = ClientInbox(quota), [frame(1, 1), other, frame(1, 2)]
    for event in events:
        inbox.put(event)
    assert drain(inbox) == events
    assert (inbox.count, quota.bytes) == (0, 0)


def test_a_flood_of_small_submissions_is_charged_and_does_not_hold_up_another_client() -> None:
    quota = MemoryQuota(64 * MIB, 65_536)
    inbox, flood, light = ClientInbox(quota), [frame(1, number) for number in range(1000)], frame(2, 0)
    for event in (*flood, light):
        inbox.put(event)
    assert quota.bytes > 900 * quota.weight_min
    served = drain(inbox)
    assert served.index(light) < 50
    assert [event for event in served if event is not light] == flood


@pytest.mark.parametrize(("bytes_max", "submissions_max"), [(1000, 65_536), (64 * MIB, 10)])
def test_under_a_small_quota_every_submission_is_charged(bytes_max: int, submissions_max: int) -> None:
    quota = MemoryQuota(bytes_max, submissions_max)
    ClientInbox(quota).put(frame(1, 1))
    assert quota.bytes > 0
