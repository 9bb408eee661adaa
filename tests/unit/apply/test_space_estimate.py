"""A trial run tells how commands would change the state's size, and changes nothing."""

import itertools

import pytest

from replog.apply.execution import space_estimate
from replog.apply.execution.space_estimate import SpaceEstimate
from replog.apply.submission_format import Commands
from replog.errors import StorageError
from replog.state_machine import Command, State

from .harness import KEY, BadSectorStore, Run
from .test_timers import Timed


def edit(state: State, command: Command) -> bytes:
    """Run ``key=value``, or delete the key if there is no value. Fail afterwards if the value is ``fail``."""
    key, _, value = command.payload.partition(b"=")
    state.get(key)
    if value:
        state.put(key, value)
    else:
        state.delete(key)
    if value == b"fail":
        raise ValueError("as asked")
    return b""


def estimate(run: Run, *payloads: bytes) -> SpaceEstimate:
    return run.applier.upkeep.estimate_space(Commands(run.session, run.sequence, run.sequence, list(payloads), KEY))


@pytest.mark.parametrize(
    ("payloads", "written_bytes", "growth_bytes"),
    [
        ([b"new=12345"], 8, 8),
        ([b"old=1"], 4, -4),
        ([b"old="], 0, -8),
        ([b"old=", b"old="], 0, -8),
        ([b"new=1", b"new=123"], 10, 6),
        ([b"old=fail", b"new=1"], 4, 4),
    ],
    ids=str,
)
def test_the_estimate_counts_the_rows_of_the_commands_that_succeed(
    payloads: list[bytes], written_bytes: int, growth_bytes: int
) -> None:
    run = Run(edit)
    run(b"old=12345")
    digest = run.applier.digest
    assert estimate(run, *payloads) == SpaceEstimate(written_bytes, growth_bytes)
    assert (list(run.store.scan(b"", None)), run.applier.digest) == ([(b"old", b"12345")], digest)


def test_the_trial_ends_at_the_limit_of_one_slots_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(space_estimate, "SLOT_WRITES_BYTES_MAX", 4)
    assert estimate(Run(edit), b"a=1", b"b=1", b"c=1") == SpaceEstimate(4, 4)


def test_a_witness_runs_no_command_on_trial() -> None:
    run = Run(edit)
    run.applier.strip()
    assert estimate(run, b"a=1") == run.applier.upkeep.estimate_timer_space(1) == SpaceEstimate(0, 0)


def test_a_disk_error_in_a_trial_is_not_taken_for_a_failed_command() -> None:
    with pytest.raises(StorageError, match="the disk failed"):
        estimate(Run(edit, BadSectorStore()), b"unreadable=1")


def test_a_timer_that_is_moved_or_cancelled_frees_its_old_size() -> None:
    run = Timed()
    run.schedule(old=10)
    run.do(lambda state: state.schedule("old", 20, b"old"))
    assert estimate(run, b"the same again") == SpaceEstimate(6, 0)
    run._act = lambda state: state.cancel("old")
    assert estimate(run, b"") == SpaceEstimate(0, -6)


def test_a_trial_of_timers_runs_those_that_are_due_and_leaves_them_pending() -> None:
    run = Timed()
    run.on_timer[b"a"] = lambda state: state.put(b"key", b"value")
    run.on_timer[b"b"] = lambda state: state.delete(b"k")
    run.do(lambda state: state.put(b"k", b"v"))
    run.schedule(a=10, b=20)
    assert run.applier.upkeep.estimate_timer_space(19) == SpaceEstimate(8, 8, leads_to_space=False)
    assert run.applier.upkeep.estimate_timer_space(20) == SpaceEstimate(8, 6, leads_to_space=True)
    assert run.at(20) == [b"a", b"b"]


def test_only_the_same_submission_continues_an_unfinished_trial() -> None:
    run = Run(edit)
    run.applier._reads.clock = itertools.count().__next__
    abandoned = Commands(run.session, run.sequence, run.sequence, [b"a=12345", b"b=12345"], KEY)
    assert run.applier.upkeep.estimate_space(abandoned, is_timed=True) is None
    assert estimate(run, b"a=1", b"b=1") == estimate(run, b"a=1", b"b=1") == SpaceEstimate(4, 4)


def test_an_unfinished_trial_of_timers_starts_again_after_a_slot() -> None:
    run = Timed()
    run.applier._reads.clock = itertools.count().__next__
    run.on_timer[b"a"] = lambda state: state.put(b"key", b"value")
    run.on_timer[b"b"] = lambda state: state.put(b"k", b"v")
    run.schedule(a=10, b=20)
    assert run.applier.upkeep.estimate_timer_space(20, is_timed=True) is None
    run.at(10)
    assert run.applier.upkeep.estimate_timer_space(20) == SpaceEstimate(2, 2)


def test_a_trial_of_timers_ends_at_the_limit_of_one_slots_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(space_estimate, "TIMERS_PER_SLOT_MAX", 2)
    run = Timed()
    run.on_timer[b"c"] = lambda state: state.put(b"k", b"v")
    run.schedule(a=10, b=10, c=10)
    assert run.applier.upkeep.estimate_timer_space(10) == SpaceEstimate(0, 0, leads_to_space=True)
