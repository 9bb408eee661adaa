"""The commands of the recipes, in a sandbox."""

from datetime import timedelta
from types import new_class

import pytest

import replog
from replog.recipes import KV, Entry, Holder, Job, LeaseLost, Locks, Log, Queue, RevisionMismatch, Store
from replog.testing import Sandbox

from .log_fixtures import ListStore, Note
from .sandboxes import finalize, unfinalized

SECOND = timedelta(seconds=1)


class App(replog.Service):
    kv = KV[int]()
    locks = Locks()
    mail = Queue[str](lease=10 * SECOND, attempts_max=4, backoff=SECOND, backoff_max=3 * SECOND)

    @replog.command
    def order(self, token: int) -> None:
        self.mail.push("receipt")
        self.kv.put("orders", 1)
        self.locks.check("orders", token)

    @replog.query
    def turns(self) -> dict[str, str]:
        return {owner: claim.turn for (_, owner), claim in self.locks._claims.items()}


@pytest.fixture
def app() -> Sandbox:
    return Sandbox(App())


def test_a_revision_is_not_reused_after_a_delete(app: Sandbox) -> None:
    first = app.call(App.kv.put, "a", 1, expect=0)
    assert [app.call(App.kv.delete, "a"), app.call(App.kv.delete, "a")] == [True, False]
    second = app.call(App.kv.put, "a", 2)
    with pytest.raises(RevisionMismatch) as raised:
        app.call(App.kv.put, "a", 3, expect=first)
    assert (raised.value.args, app.call(App.kv.get, "a")) == ((second,), 2)


def test_compare_and_set(app: Sandbox) -> None:
    attempts = [(1, 5), (None, 1), (None, 2), (1, 3)]
    assert [app.call(App.kv.compare_and_set, "a", *attempt) for attempt in attempts] == [False, True, False, True]
    assert app.call(App.kv.get, "a") == 3


def test_a_key_expires_unless_it_is_written_again(app: Sandbox) -> None:
    for key in ("gone", "kept", "extended"):
        app.call(App.kv.put, key, 1, ttl=SECOND)
    app.call(App.kv.put, "kept", 2)
    app.call(App.kv.put, "extended", 3, ttl=2 * SECOND)
    app.advance(SECOND)
    assert app.call(App.kv.scan) == {"extended": 3, "kept": 2}
    with pytest.raises(replog.Rejected, match="ttl must be positive"):
        app.call(App.kv.put, "a", 1, ttl=-SECOND)


def test_a_scan_is_paginated(app: Sandbox) -> None:
    for key in ("a", "b/1", "b/10", "b/2", "c"):
        app.call(App.kv.put, key, 0)
    assert list(app.call(App.kv.scan, "b/", limit=2)) == ["b/1", "b/10"]
    assert list(app.call(App.kv.scan, "b/", after="b/1")) == ["b/10", "b/2"]


def test_the_store_takes_built_in_values() -> None:
    store, value = Sandbox(Store()), {"sizes": [1, 2.5], "id": b"\xff"}
    store.call(Store.kv.put, "a", value)
    assert store.call(Store.kv.get, "a") == value


def test_a_lock_goes_to_the_waiters_in_order_with_rising_tokens(app: Sandbox) -> None:
    assert app.call(App.locks.acquire, "printer", "z") == 1
    assert app.call(App.locks.acquire, "printer", "impatient") is None
    for owner in ("y", "gone", "x", "y"):
        assert app.call(App.locks.acquire, "printer", owner, wait=True) is None
    assert [waiter.owner for waiter in app.call(App.locks.waiters, "printer")] == ["y", "gone", "x"]
    holders = []
    for owner in ("gone", "z", "y", "x"):
        assert app.call(App.locks.release, "printer", owner)
        holders.append(app.call(App.locks.holder, "printer"))
    assert holders == [Holder("z", 1), Holder("y", 2), Holder("x", 4), None]
    assert app.call(App.locks.acquire, "printer", "z") == 5


def test_holders_and_waiters_expire_unless_they_renew(app: Sandbox) -> None:
    for owner, seconds in (("holder", 2), ("crashed", 2), ("patient", 9)):
        app.call(App.locks.acquire, "printer", owner, seconds * SECOND, wait=True)
    app.advance(SECOND)
    assert app.call(App.locks.renew, "printer", 1, 2 * SECOND)
    app.advance(SECOND)
    assert app.call(App.locks.holder, "printer") == Holder("holder", 1)
    app.advance(SECOND)
    assert app.call(App.locks.holder, "printer") == Holder("patient", 3)
    assert not app.call(App.locks.renew, "printer", 1)


def test_a_handover_changes_only_the_claim_of_the_next_waiter_and_not_its_lease(app: Sandbox) -> None:
    for owner in "abc":
        app.call(App.locks.acquire, "printer", owner, (2 if owner == "b" else 9) * SECOND, wait=True)
    app.advance(SECOND)
    app.call(App.locks.release, "printer", "a")
    assert app.call(App.turns) == {"b": "granted", "c": "waiting"}
    app.advance(SECOND)
    assert app.call(App.turns) == {"c": "granted"}


def test_a_claim_from_before_finalizing_shows_its_turn_once_it_is_repeated() -> None:
    app = unfinalized(App())
    for owner in "abcd":
        app.call(App.locks.acquire, "printer", owner, wait=True)
    app.call(App.locks.release, "printer", "a")
    assert app.call(App.turns) == {"b": "", "c": "", "d": ""}
    finalize(app)
    assert [app.call(App.locks.acquire, "printer", owner, wait=True) for owner in "bc"] == [2, None]
    assert app.call(App.turns) == {"b": "granted", "c": "waiting", "d": ""}


def test_a_fenced_command_changes_all_parts_or_none(app: Sandbox) -> None:
    with pytest.raises(LeaseLost):
        app.call(App.order, 1)
    assert (app.call(App.mail.take), app.call(App.kv.get, "orders")) == (None, None)
    app.call(App.order, app.call(App.locks.acquire, "orders", "me") or 0)
    assert (app.call(App.mail.counts)["ready"], app.call(App.kv.get, "orders")) == (1, 1)


def test_the_token_of_an_earlier_holder_is_fenced_while_another_holds_the_lock(app: Sandbox) -> None:
    earlier = app.call(App.locks.acquire, "orders", "paused", SECOND)
    app.advance(SECOND)
    current = app.call(App.locks.acquire, "orders", "next")
    with pytest.raises(LeaseLost):
        app.call(App.order, earlier)
    app.call(App.order, current)
    assert app.call(App.mail.counts)["ready"] == 1


def take(app: Sandbox) -> tuple[int, int] | None:
    job = app.call(App.mail.take)
    return job and (job.id, job.attempt)


def test_jobs_are_taken_oldest_first_and_once(app: Sandbox) -> None:
    assert [app.call(App.mail.push, "a", delay) for delay in (SECOND, None, None)] == [1, 2, 3]
    assert [take(app), take(app), take(app)] == [(2, 1), (3, 1), None]
    app.advance(SECOND)
    assert app.call(App.mail.ack, 2, 1)
    assert app.call(App.mail.release, 3, 1)
    assert [take(app), take(app)] == [(1, 1), (3, 2)]
    assert app.call(App.mail.counts) == {"delayed": 0, "ready": 0, "taken": 2, "dead": 0}


def test_an_expired_lease_fences_its_worker(app: Sandbox) -> None:
    app.call(App.mail.push, "a")
    take(app)
    app.advance(9 * SECOND)
    assert app.call(App.mail.extend, 1, 1)
    app.advance(9 * SECOND)
    assert take(app) is None
    app.advance(SECOND)
    assert take(app) == (1, 2)
    assert not any(app.call(late, 1, 1) for late in (App.mail.ack, App.mail.extend, App.mail.release))


def test_retries_back_off_and_end_in_the_dead_letter_list(app: Sandbox) -> None:
    app.call(App.mail.push, "a")
    for attempt, backoff_s in enumerate((1, 2, 3, 3600), 1):
        assert take(app) == (1, attempt)
        app.call(App.mail.fail, 1, attempt, "no route")
        app.advance(backoff_s * SECOND - timedelta(milliseconds=1))
        assert take(app) is None
        app.advance(timedelta(milliseconds=1))
    assert [(job.value, job.error) for job in app.call(App.mail.dead)] == [("a", "no route")]
    assert app.call(App.mail.requeue, 1)
    assert take(app) == (1, 5)
    assert app.call(App.mail.discard, 1)
    assert not any(app.call(App.mail.counts).values())


def test_compare_and_set_does_not_take_a_stored_none_for_a_missing_key() -> None:
    store = Sandbox(Store())
    revision = store.call(Store.kv.put, "a", None)
    assert not store.call(Store.kv.compare_and_set, "a", None, "x")
    assert store.call(Store.kv.entry, "a") == Entry(None, revision)


@pytest.mark.parametrize("waited", [0 * SECOND, 10 * SECOND])
def test_a_withdrawn_take_costs_no_failure_even_after_its_lease(app: Sandbox, waited: timedelta) -> None:
    app.call(App.mail.push, "a")
    app.call(App.mail.take, "me")
    app.advance(waited)
    assert [app.call(App.mail.withdraw, taker) for taker in ("", "other", "me", "me")] == [False, False, True, False]
    assert app.call(App.mail.get, 1) == Job(1, "a", "ready", attempt=1)


def test_a_take_cannot_be_withdrawn_after_a_report_or_another_take(app: Sandbox) -> None:
    app.call(App.mail.push, "a")
    for attempt, report in enumerate((App.mail.release, App.mail.fail), 1):
        app.call(App.mail.take, "me")
        assert app.call(report, 1, attempt)
        assert not app.call(App.mail.withdraw, "me")
    app.advance(SECOND)
    app.call(App.mail.take, "me")
    app.advance(10 * SECOND)
    assert take(app) == (1, 4)
    assert not app.call(App.mail.withdraw, "me")


class Forever(replog.Service):
    mail = Queue[str](lease=timedelta.max, backoff=timedelta.max, backoff_max=timedelta.max)


def test_the_longest_ttl_and_delay_work(app: Sandbox) -> None:
    app.call(App.kv.put, "a", 1, timedelta.max)
    app.call(App.locks.acquire, "printer", "me", timedelta.max)
    for delay in (timedelta.max, timedelta.min):
        app.call(App.mail.push, "a", delay)
    app.advance(timedelta(days=365 * 900))
    assert (app.call(App.kv.get, "a"), app.call(App.locks.holder, "printer")) == (1, Holder("me", 1))
    assert [take(app), take(app)] == [(2, 1), None]


def test_the_longest_lease_and_backoff_work() -> None:
    app = Sandbox(Forever())
    app.call(Forever.mail.push, "a")
    app.call(Forever.mail.take)
    assert app.call(Forever.mail.fail, 1, 1)
    assert app.call(Forever.mail.counts)["delayed"] == 1


def test_a_plain_method_of_a_subclass_stays_plain_if_a_release_adds_its_name():
    class Mail(Queue[str]):
        def schedule(self, texts):
            return [self.push(text) for text in texts]

    class Office(replog.Service):
        mail = Mail()

        @replog.command
        def send(self) -> list[int]:
            return self.mail.schedule(text for text in "ab")

    assert Sandbox(Office()).call(Office.send) == [1, 2]


def test_a_subclass_of_a_log_may_use_the_names_that_were_free_in_release_0_5():
    names = ("_retention_of", "_page_ends", "_weigh_page", "_last_older_than")

    class Archive(replog.Service):
        notes = new_class("Notes", (Log[Note],), {}, lambda body: body.update(dict.fromkeys(names)))()

    with Archive.notes.replicate(Sandbox(Archive()), ListStore()) as replicated:
        replicated.submit(Note("a"))
        assert replicated.checkpoint() == 1


def test_an_expected_value_that_cannot_be_encoded_matches_nothing():
    class Settings(replog.Service):
        values = KV()

        @replog.command
        def swap(self) -> bool:
            return self.values.compare_and_set("a", "\ud800", 1)

    assert Sandbox(Settings()).call(Settings.swap) is False
