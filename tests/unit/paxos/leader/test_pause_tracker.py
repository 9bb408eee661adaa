"""Which pauses count, and how much the waits grow."""

import random

import pytest

from replog.paxos.effects import NoticeKind
from replog.paxos.leader.pause_tracker import PauseTracker
from replog.paxos.membership import Member, Membership
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.outbox import Outbox
from tests.unit.paxos.build import FIVE, N1, N2, N3, THREE, members


def tracker(membership=THREE, *, is_lagging=False, **options):
    role = PauseTracker(PaxosOptions(**options), Outbox(N1), *members(membership))
    role.end_round(0.0, is_lagging=is_lagging)
    return role


def pause(role, *delays_s, at_s=1.0, is_lagging=False):
    for late_s in delays_s:
        role.on_timer(late_s)
    role.end_round(at_s, is_lagging=is_lagging)
    return role.pause_ms


def with_witness(node):
    return Membership(1, (N1, N2, N3), described=(Member(node, is_witness=True),))


@pytest.mark.parametrize(
    ("membership", "own_ms", "peers_ms", "extra_s"),
    [
        (THREE, 900, (0, 0), 0),
        (THREE, 0, (900, 0), 0),
        (THREE, 900, (400, 0), 0.8),
        (THREE, 0, (900, 400), 0.8),
        (THREE, 300, (2**62, 2000), 2.7),
        (FIVE, 300, (0, 500, 0, 700), 1.0),
        (Membership(1, (N1,)), 900, (), 0),
        (Membership(1, (N1, N2), (N3,)), 900, (0, 900), 0),
        (Membership(1, (N2, N3), (N1,)), 900, (0, 900), 0),
        (with_witness(N3), 900, (0, 900), 0),
        (with_witness(N1), 900, (0, 900), 0),
        (with_witness(N1), 0, (500, 900), 1.0),
    ],
)
def test_the_second_longest_pause_of_the_voters_with_a_state_decides(membership, own_ms, peers_ms, extra_s):
    role = tracker(membership)
    for peer, pause_ms in zip(role._peers.values(), peers_ms, strict=True):
        peer.pause_ms = pause_ms
    pause(role, own_ms / 1000)
    assert role.extra_wait_s == extra_s


@pytest.mark.parametrize(
    ("took_s", "peers_ms", "timeout_s"),
    [(5, (0, 0), 0.3), (5, (6000, 0), 6), (5, (11_000, 0), 6), (5, (2000, 0), 3), (0.1, (6000, 0), 0.3)],
)
def test_a_command_that_two_leaders_have_lost_raises_the_timeout_to_cover_it(took_s, peers_ms, timeout_s):
    role = tracker()
    for peer, pause_ms in zip(role._peers.values(), peers_ms, strict=True):
        peer.pause_ms = pause_ms
    role.on_command_lost(took_s)
    pause(role, took_s)
    assert role.timeout_s == timeout_s


def test_no_other_pause_raises_the_timeout_beyond_three_seconds():
    role = tracker()
    role._peers[N2].pause_ms = pause(tracker(), 2.9, 2.9)
    pause(role, 2.9, 2.9)
    assert role.timeout_s == 3


def test_a_node_reports_its_longest_pause_of_five_minutes():
    role, draw, pauses = tracker(), random.Random(1), {}
    for now_s in range(1, 6000, 23):
        pauses[now_s] = draw.choice((0, 0, 0, draw.randrange(4000)))
        counted = [ms for at_s, ms in pauses.items() if now_s - at_s < 300 and 200 <= ms <= 3000]
        assert pause(role, pauses[now_s] / 1000, at_s=now_s) == max(counted, default=0)


def test_pauses_add_up_only_before_one_heartbeat():
    role = tracker()
    assert [pause(role, 0.15), pause(role, 0.15), pause(role, 0.15, 0.15)] == [0, 0, 300]


def test_a_pause_that_the_configured_timeout_covers_does_not_count():
    role = tracker(election_rounds=20)
    assert [pause(role, 1.8), pause(role, 4.8), pause(role, 4.6)] == [0, 0, 4600]
    assert pause(tracker(election_rounds=1), 0.05) == 0


def test_pauses_count_once_the_node_has_first_caught_up():
    role = tracker(is_lagging=True)
    assert [pause(role, 1.0, is_lagging=lags) for lags in (True, False)] == [0, 0]
    pause(role, is_lagging=True)
    assert pause(role, 1.0, is_lagging=True) == 1000


def test_the_pause_of_a_snapshot_does_not_count():
    role = tracker()
    role._local_state.is_fetching = True
    role.on_timer(1.0)
    role._local_state.is_fetching = False
    assert pause(role) == 0


def test_each_change_is_logged_once_and_a_disconnected_peer_does_not_count():
    role = tracker()
    role._peers[N2].pause_ms = 700
    pause(role, 0.5)
    pause(role, 0.501)
    role._peers[N2].close_link()
    pause(role)
    assert [(notice.kind, notice.facts) for notice in role._outbox.notices] == [
        (NoticeKind.ELECTION_TIMEOUT_GREW, {"timeout_s": 1.3, "two_voters_paused_s": 0.5}),
        (NoticeKind.ELECTION_TIMEOUT_SHRANK, {"timeout_s": 0.3, "two_voters_paused_s": 0}),
    ]
