"""P9: a node's checks of the processes that call it in a member's name. The network is a table of addresses."""

from unittest.mock import Mock

import pytest
import trio
from msgspec.structs import replace

from replog.node.disk_guards import copy_guard
from replog.node.disk_guards.copy_guard import CopyGuard
from replog.paxos.ballot import NodeId
from replog.wire.codec import Hello, Welcome

N2 = NodeId(2)
ORIGINAL = Welcome(b"cluster", N2, b"disk", process=b"original")


class Peer:
    """The guard of n1, and who answers at each address of n2. Nothing ever answers at the other addresses."""

    def __init__(self, monkeypatch, *, greeting_timeout_s=3.0):
        self.answers = {}
        self.asked = []
        self.connected = set()
        self.log = Mock()
        self.guard = CopyGuard(self.connected, Mock(), self.log, greeting_timeout_s=greeting_timeout_s)
        monkeypatch.setattr(copy_guard, "ask", self._ask)

    async def _ask(self, address, *_messages, timeout_s, tls):
        self.asked.append(address)
        await trio.sleep(0.01 if address in self.answers else timeout_s)
        return Mock(welcome=self.answers.get(address))

    async def admits(self, process):
        hello = Hello(ORIGINAL.cluster, N2, ORIGINAL.incarnation, process=process)
        if await self.guard.refusal_of(hello, ("logged:1", "configured:1"), "caller:1"):
            return False
        self.connected.add(N2)
        self.guard.on_connected(N2, process)
        return True

    def lose_n2(self):
        self.answers.clear()
        self.connected.clear()


@pytest.fixture
def n1(monkeypatch):
    return Peer(monkeypatch)


@pytest.mark.parametrize("address", ["logged:1", "configured:1"])
async def test_a_copy_stays_refused_through_a_restart_of_its_original_and_is_logged_once(n1, autojump_clock, address):
    n1.answers[address] = ORIGINAL
    assert not await n1.admits(b"copy")
    assert await n1.admits(b"original")
    assert not await n1.admits(b"copy")
    n1.lose_n2()
    assert not await n1.admits(b"copy")
    n1.answers[address] = replace(ORIGINAL, process=b"restarted")
    assert await n1.admits(b"restarted")
    (logged,) = n1.log.warning.call_args_list
    assert (logged.kwargs["peer"], logged.kwargs["caller"]) == ("n2", "caller:1")
    assert address in logged.kwargs["reason"]


async def test_the_logged_address_counts_if_processes_answer_at_both(n1, autojump_clock):
    n1.answers = {"logged:1": ORIGINAL, "configured:1": replace(ORIGINAL, process=b"copy")}
    assert not await n1.admits(b"copy")
    assert await n1.admits(b"original")


async def test_an_answer_at_the_logged_address_ends_the_wait_for_the_other(n1, autojump_clock):
    n1.answers["logged:1"] = ORIGINAL
    with trio.fail_after(copy_guard.OCCUPANT_TIMEOUT_S / 2):
        assert await n1.admits(b"original")


@pytest.mark.parametrize("other", [{"cluster": b"another"}, {"node": 3}, {"incarnation": b"another"}])
async def test_another_node_at_the_members_old_address_is_not_the_member(n1, autojump_clock, other):
    n1.answers["logged:1"] = replace(ORIGINAL, **other)
    assert await n1.admits(b"moved")


async def test_a_member_that_nobody_can_dial_keeps_its_place_until_its_connection_closes(n1, autojump_clock):
    assert await n1.admits(b"original")
    assert not await n1.admits(b"restarted")
    n1.lose_n2()
    assert await n1.admits(b"restarted")


async def test_of_two_processes_that_call_at_once_only_one_is_accepted_if_nobody_answers(n1, autojump_clock):
    accepted = []

    async def call(process):
        if await n1.admits(process):
            accepted.append(process)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, b"original")
        nursery.start_soon(call, b"copy")
    assert len(accepted) == 1


async def test_a_member_that_has_no_room_for_another_client_still_counts_as_running(n1, autojump_clock):
    n1.answers["logged:1"] = replace(ORIGINAL, refusal="all client connections are in use")
    assert not await n1.admits(b"copy")


async def test_a_known_process_reconnects_without_a_question(n1, autojump_clock):
    assert await n1.admits(b"original")
    n1.asked.clear()
    assert await n1.admits(b"original")
    assert not n1.asked
    n1.log.warning.assert_not_called()


async def test_a_moved_member_gets_in_again_after_its_old_host_has_woken_up_for_a_while(n1, autojump_clock):
    assert await n1.admits(b"moved")
    n1.answers["logged:1"] = ORIGINAL
    assert await n1.admits(b"original")
    assert not await n1.admits(b"moved")
    n1.lose_n2()
    assert await n1.admits(b"moved")
    assert n1.log.warning.call_count == 1


async def test_a_process_that_abstains_does_not_make_the_caller_a_known_copy(n1, autojump_clock):
    n1.answers["logged:1"] = replace(ORIGINAL, is_abstaining=True)
    assert not await n1.admits(b"moved")
    n1.lose_n2()
    assert await n1.admits(b"moved")


@pytest.mark.parametrize(("greeting_timeout_s", "limit_s"), [(0.6, 0.3), (60.0, 1.1)])
async def test_the_question_ends_well_before_the_caller_gives_up(
    monkeypatch, autojump_clock, greeting_timeout_s, limit_s
):
    n1 = Peer(monkeypatch, greeting_timeout_s=greeting_timeout_s)
    with trio.fail_after(limit_s):
        assert await n1.admits(b"original")


async def test_a_flood_of_processes_is_forgotten_before_a_copy_that_keeps_calling(n1, autojump_clock, monkeypatch):
    monkeypatch.setattr(copy_guard, "PROCESSES_MAX", 3)
    n1.answers["logged:1"] = ORIGINAL
    for number in range(10):
        assert not await n1.admits(b"copy")
        assert not await n1.admits(b"flood %d" % number)
    n1.lose_n2()
    assert not await n1.admits(b"copy")
    assert await n1.admits(b"flood 0")
