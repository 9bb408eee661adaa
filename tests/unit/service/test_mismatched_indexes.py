"""A leader's commands and timers do not rely on an index that it has found not to match its rows (D4)."""

from contextlib import suppress
from datetime import timedelta

import pytest

import replog
from replog.apply.submission_format import MigrateStep, Reindex, Tick
from replog.service.versions.postponed_timers import POSTPONED_MS
from tests.unit.apply.replica_pair import Replicas, request


def service(value_of, *, unique):
    class Users(replog.Service):
        users = replog.Table[int, str]()
        by_name = users.index(value_of, unique=unique)
        found = replog.Table[str, int]()

        @replog.command
        def put(self, number: int, name: str) -> None:
            self.users[number] = name

        @replog.command
        def count(self, name: str, is_caught: bool = False) -> int:
            count = 0
            with suppress(*[Exception] * is_caught):
                count = self.by_name.count(value=name)
            self.found[name] = count
            return count

        @replog.command
        def count_later(self, name: str, is_caught: bool) -> None:
            self.after(timedelta(0), self.count, name, is_caught)

        @replog.query
        def counts(self) -> list[int]:
            return list(self.found.values())

    return Users


def deployed(*, unique=False):
    """Return replicas whose first has found that its index ignores case, and that of the stored rows does not."""
    new, old = service(str.lower, unique=unique), service(str, unique=unique)
    replicas = Replicas(new(), old())
    replicas.call(old.put, 1, "Ann", leader=1)
    while replicas.appliers[0].upkeep.scrub_indexes() == "":
        pass
    return replicas, new


def reindex(replicas):
    replicas.run(Reindex(1, 0))
    while progress := replicas.appliers[0].versions.migration:
        replicas.run(MigrateStep(1, progress.steps))


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_command_that_looks_up_the_index_fails_until_a_reindex(is_caught):
    replicas, users = deployed()
    assert "replog upgrade reindex" in replicas.call(users.count, "ann", is_caught)
    assert replicas.call(users.put, 2, "ANN") is None
    reindex(replicas)
    assert replicas.call(users.count, "ann", is_caught) == 2


def test_a_command_that_writes_a_unique_index_fails_until_a_reindex():
    replicas, users = deployed(unique=True)
    assert "replog upgrade reindex" in replicas.call(users.put, 2, "Ann")
    reindex(replicas)
    assert "Duplicate" in repr(replicas.submit(request(users.put, 2, "Ann")))
    assert replicas.call(users.put, 2, "Bob") is None


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_timer_that_looks_up_the_index_waits_for_a_reindex(is_caught):
    replicas, users = deployed()
    replicas.call(users.count_later, "ann", is_caught)
    replicas.run(Tick())
    summary = replicas.appliers[0].summary()
    assert (replicas.ask(0, users.counts), summary.timers_pending, summary.timers_parked) == ([], 1, 0)
    reindex(replicas)
    replicas.time_ms += POSTPONED_MS
    replicas.run(Tick())
    assert replicas.ask(0, users.counts) == [1]
