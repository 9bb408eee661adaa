"""A restored cluster repeats no job id, fencing token or revision that the original cluster gave out."""

from datetime import timedelta

import pytest

from replog.apply.metadata import read_restored
from replog.recipes import Store
from replog.testing import Sandbox

from .sandboxes import restore, unfinalized

ROOM = 10**12


def new_ids(sandbox: Sandbox) -> list[int]:
    token = sandbox.call(Store.locks.acquire, "report", "me")
    sandbox.call(Store.locks.release, "report", "me")
    return [sandbox.call(Store.queue.push, "job"), token, sandbox.call(Store.kv.put, "key", "value")]


@pytest.mark.slow
def test_ids_jump_at_each_restore_even_if_the_clock_stands_still() -> None:
    sandbox = Sandbox(Store())
    before = new_ids(sandbox)
    assert before == [1, 1, 1]
    for _ in range(2):
        restore(sandbox)
        after = new_ids(sandbox)
        assert all(old + ROOM <= new < 2**53 for old, new in zip(before, after, strict=True))
        sandbox.restart()
        assert (before := new_ids(sandbox)) == [number + 1 for number in after]


def test_a_later_restore_of_the_same_backup_gives_higher_ids() -> None:
    first, second = Sandbox(Store()), Sandbox(Store())
    restore(first, after=timedelta(hours=1))
    restore(second, after=timedelta(hours=2))
    assert min(new_ids(second)) > max(new_ids(first)) + 10**9


def test_ids_and_the_stored_origin_are_those_of_the_previous_release_until_the_upgrade_is_finalized() -> None:
    sandbox = unfinalized(Store())
    restore(sandbox)
    assert new_ids(sandbox) == [1, 1, 1]
    assert read_restored(sandbox._store).resumed_ms == 0


def test_a_restore_of_an_older_backup_a_moment_later_gives_higher_ids() -> None:
    newer, older = Sandbox(Store()), Sandbox(Store())
    for _ in range(20):
        newer.call(Store.kv.put, "key", "value")
    restore(newer, after=timedelta(hours=1))
    restore(older, after=timedelta(hours=1, milliseconds=5))
    assert min(new_ids(older)) > max(new_ids(newer))
