"""The interpreter's switch interval while replicas run in a host program."""

import random
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from replog.process.switch_interval import SwitchInterval


@pytest.fixture(autouse=True)
def default_interval() -> Iterator[None]:
    before_s = sys.getswitchinterval()
    sys.setswitchinterval(0.005)
    yield
    sys.setswitchinterval(before_s)


@pytest.mark.parametrize("seed", range(10))
def test_the_shortest_interval_applies_until_the_host_sets_its_own(seed: int) -> None:
    """Replicas start and stop in any order. The host chooses before, between or never."""
    draw, interval = random.Random(seed), SwitchInterval()
    running: dict[ExitStack, float] = {}
    chosen_s = 0.0
    for step in range(40):
        if step == 5 * seed:
            sys.setswitchinterval(chosen_s := 0.002)
        if running and draw.random() < 0.6:
            del running[stack := draw.choice(list(running))]
            stack.close()
        else:
            running[stack := ExitStack()] = wanted_s = draw.choice((0.0005, 0.000123456, 0.005, 0.01))
            stack.enter_context(interval.at_most(wanted_s))
        assert sys.getswitchinterval() == pytest.approx(chosen_s or min(running.values(), default=0.005), abs=1e-6)
    for stack in running:
        stack.close()


def test_a_forked_child_gets_the_default_back() -> None:
    interval = SwitchInterval()
    with interval.at_most(0.0005):
        interval.on_forked()
        assert sys.getswitchinterval() == 0.005
