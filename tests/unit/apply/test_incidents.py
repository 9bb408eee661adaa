"""Which calls the nodes refuse after incidents, and for how long (S4)."""

import random

import pytest

from replog.apply.execution.incidents import INCIDENTS_MAX, KEPT_S, Ending, Incident, Incidents, shifted

CALL, OTHER_CALL = 1, 2


class Node(Incidents):
    def __init__(self):
        super().__init__(lambda: self.now_s)
        self.now_s = 0.0

    def at(self, now_s, ending, caller=0):
        self.now_s = now_s
        self.add(CALL, round(1000 * now_s), ending, caller, "" if ending is Ending.DEATH else "why")

    def left_s(self, caller=0, mark=CALL):
        refusal = self.refusal(mark, caller)
        return refusal and refusal.left_s


def test_a_first_overrun_refuses_only_its_caller_and_a_second_everybody():
    node = Node()
    node.at(0, Ending.OVERRUN, caller=7)
    assert (node.left_s(7), node.left_s(8), node.left_s(7, OTHER_CALL)) == (60, None, None)
    node.at(30, Ending.OVERRUN, caller=8)
    assert (node.left_s(7), node.left_s(9)) == (60, 60)
    node.now_s = 90
    assert node.left_s(7) is None


@pytest.mark.parametrize("later", [Ending.FATAL, Ending.DEATH])
def test_a_restart_or_a_death_after_an_overrun_refuses_everybody(later):
    node = Node()
    node.at(0, Ending.OVERRUN, caller=7)
    node.at(0 if later is Ending.FATAL else 1, later)
    assert node.refusal(CALL, 8).reason == "why"


def test_each_repeat_doubles_the_time_up_to_an_hour():
    node, lengths = Node(), []
    for _ in range(7):
        node.at(node.now_s + (node.left_s() or 0), Ending.FATAL)
        lengths.append(node.left_s())
    assert lengths == [60, 120, 240, 480, 960, 1920, 3600]


def test_only_three_deaths_in_a_row_count():
    node = Node()
    for now_s, ending in enumerate([Ending.DEATH, Ending.DEATH, Ending.SUCCESS, Ending.DEATH, Ending.DEATH]):
        node.at(now_s, ending)
        assert (node.left_s(), CALL in node.suspects) == (None, ending is Ending.DEATH)
    node.at(5, Ending.DEATH)
    assert node.refusal(CALL, 1) == ("", 60)


def test_new_code_ignores_the_earlier_incidents_of_its_peers():
    old, new = Node(), Node()
    old.at(0, Ending.FATAL)
    new.now_s = new.code_since_s = 5
    new.merge(old.all)
    assert new.left_s() is None
    old.at(6, Ending.FATAL)
    new.merge(old.all)
    assert new.left_s() == 61


def test_the_memory_is_bounded_in_time_and_size():
    node = Node()
    node.merge(Incident(mark, 0, 0.0, Ending.FATAL) for mark in range(10, 1000))
    assert len(node.all) == INCIDENTS_MAX
    node.at(KEPT_S, Ending.FATAL)
    assert (node.suspects, node.left_s()) == ({CALL}, 60)


@pytest.mark.parametrize("seed", range(20))
def test_nodes_with_different_clocks_agree_with_one_that_saw_everything(seed):
    """Messages come in any order and are repeated. They end, because a repeat changes nothing."""
    draw, witness = random.Random(seed), Node()
    nodes = {draw.randrange(-(10**6), 10**6): Node() for _ in range(3)}

    def send(sender, receiver):
        receiver.merge(shifted(shifted(sender.all, -sender.now_s), receiver.now_s))

    now_s = 0
    for run in range(draw.randrange(1, 12)):
        witness.now_s = now_s = now_s + draw.choice([1, 20, 100])
        for offset_s, node in nodes.items():
            node.now_s = now_s + offset_s
        incident = draw.choice([CALL, OTHER_CALL]), run, draw.choice(list(Ending)), draw.choice([7, 8])
        for node in (witness, draw.choice(list(nodes.values()))):
            node.add(*incident)
        send(*draw.sample(list(nodes.values()), 2))
    pairs = [(sender, receiver) for sender in nodes.values() for receiver in nodes.values()]
    for pair in pairs:
        send(*pair)
    settled = [node.all for node in nodes.values()]
    for pair in pairs:
        send(*pair)
    for node, before in zip(nodes.values(), settled, strict=True):
        assert node.all is before
        for case in [(7, CALL), (8, CALL), (7, OTHER_CALL)]:
            assert node.left_s(*case) == witness.left_s(*case)
