"""Which waits confirm an overload."""

import random
from collections import deque

import pytest

from replog.client.core.reply_history import ReplyHistory


@pytest.mark.parametrize(
    ("updates", "is_confirmed"),
    [
        pytest.param([(0, 2, 0), (1, 1, 1), (2, 999, 1)], True, id="the wait has grown"),
        pytest.param([(0, 1, 0), (6, 999, 1)], True, id="half of the timeout"),
        pytest.param([(0, 1, 0), (0.2, 2, 0), (2, 1, 1), (2.2, 1, 1), (4.2, 999, 1)], False, id="equal waits"),
        pytest.param([(0, 0, 0), (1, 1, 0), (3, 999, 1)], False, id="an idle poll"),
        pytest.param([(0, 5, 0), (1, 0, 0), (9, 1, 0), (11, 999, 1)], False, id="calls left without a reply"),
        pytest.param([(0, 1, 0), (0.1, 0, 1), (30, 1, 0), (32, 999, 1)], False, id="an old round trip"),
        pytest.param([(0, 999, 0), (1, 1, 998), (2, 999, 1)], False, id="a high long-term rate"),
    ],
)
def test_the_history_confirms_only_an_unexplained_queue(updates, is_confirmed):
    history = ReplyHistory()
    for now_s, queued, answered in updates:
        history.update(now_s, queued, answered)
    assert history.confirms_overload(999, timeout_s=10) == is_confirmed


def test_the_waits_equal_those_of_a_queue_with_timestamps():
    draw, history, queue = random.Random(0), ReplyHistory(), deque()
    for now_s in range(2_000):
        queue += [now_s] * draw.choice([0, 0, 1, 5])
        answered = [queue.popleft() for _ in range(min(len(queue), draw.choice([0, 0, 1, 6])))]
        history.update(now_s, len(queue), len(answered))
        assert not answered or history._wait_s == now_s - answered[0]


def test_replies_to_calls_outside_the_queue_leave_the_history_bounded():
    draw, history = random.Random(0), ReplyHistory()
    for now_s in range(2_000):
        history.update(now_s, queued := draw.randrange(4), draw.randrange(6))
        assert len(history._arrivals) <= queued
