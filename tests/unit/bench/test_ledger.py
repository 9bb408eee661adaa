"""Tests that the soak test detects lost and duplicated commands from a caller's replies."""

from typing import Any

import pytest

from bench.commands.soak import _complaints
from bench.load.counter_checker import Ledger
from bench.load.plan import LoadPlan
from bench.scenarios.endurance import Endurance


def ledger_after(*events: int | None) -> Ledger:
    """Build a ledger from replies with these counter values; None is a command with an unknown outcome."""
    ledger = Ledger()
    for event in events:
        if event is None:
            ledger.on_unknown()
        else:
            ledger.on_answer(event)
    return ledger


def found(ledger: Ledger) -> tuple[int, int]:
    return ledger.lost, ledger.doubled


def test_consecutive_counter_values_show_no_loss_or_duplicate() -> None:
    """Consecutive counter values and a matching final read show no loss and no duplicate."""
    ledger = ledger_after(1, 2, 3)
    ledger.on_read(3)
    assert found(ledger) == (0, 0)


@pytest.mark.parametrize("count", [3, 4])
def test_a_command_with_an_unknown_outcome_may_be_applied_or_not(count: int) -> None:
    """A command with an unknown outcome may be applied immediately, later or never."""
    ledger = ledger_after(1, 2, None, count)
    ledger.on_read(4)
    assert found(ledger) == (0, 0)


def test_a_counter_that_does_not_increase_counts_as_one_lost_command() -> None:
    """A lost command is counted once, and later replies are checked from the new value."""
    assert found(ledger_after(1, 2, 2)) == (1, 0)
    assert found(ledger_after(1, 2, 2, 3, 4)) == (1, 0)


def test_an_unexplained_counter_jump_counts_as_a_duplicate() -> None:
    """A counter jump is a duplicate unless an unknown outcome explains it, also after an earlier loss."""
    assert found(ledger_after(1, 3)) == (0, 1)
    assert found(ledger_after(1, 3, 4)) == (0, 1)
    assert found(ledger_after(1, None, 3, 5)) == (0, 1)
    assert found(ledger_after(1, 2, 2, 4)) == (1, 1)


def test_the_final_read_detects_a_late_loss_or_duplicate() -> None:
    """The final read detects a command that was lost or applied again after its reply."""
    lost, doubled = ledger_after(1, 2), ledger_after(1, 2)
    lost.on_read(1)
    doubled.on_read(3)
    assert (found(lost), found(doubled)) == ((1, 0), (0, 1))


WRONGS: list[dict[str, Any]] = [
    {"lost": 1}, {"doubled": 1}, {"unread": 1}, {"agree": False}, {"agree": None}, {"failures": ("kill 1: nobody",)},
]  # fmt: skip
RIGHT = {"answered_sum": 10, "unknown": 0, "lost": 0, "doubled": 0, "unread": 0}


@pytest.mark.parametrize("wrong", WRONGS)
def test_a_soak_test_passes_only_if_all_counters_and_replicas_match(wrong: dict[str, Any]) -> None:
    """A soak test passes only if every counter was read and correct, and all replica states match."""

    def run(agree: bool | None, failures: tuple[str, ...] = (), **more: int) -> Endurance:
        made = Endurance(plan=LoadPlan(seconds=1.0), replicas=3, kill_every_s=0, failures=list(failures))
        made.result, made.states_agree = {**RIGHT, **more}, agree
        return made

    assert run(True).is_right
    assert not _complaints(run(True).summary())
    bad = run(**{"agree": True, **wrong})
    assert not bad.is_right
    assert len(_complaints(bad.summary())) == 1
