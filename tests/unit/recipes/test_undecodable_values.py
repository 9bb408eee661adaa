"""A deploy makes the class of a queue's values stricter, and stored jobs and schedules no longer pass it."""

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import attrs
import pytest

import replog
from replog.recipes import Queue
from replog.testing import Sandbox

from .audited import queue_violations
from .sandboxes import finalize, unfinalized

HOUR = timedelta(hours=1)


def release(*, is_strict: bool) -> tuple[Any, Any]:
    @attrs.frozen
    class Mail:
        to: str
        tags: list[str] = attrs.Factory(list)

        def __attrs_post_init__(self) -> None:
            if is_strict and "@" not in self.to:
                raise ValueError("not an address")

    class App(replog.Service):
        mail = Queue[Mail]()

        @replog.invariant
        def is_consistent(self) -> Iterator[str]:
            return queue_violations(self.mail)

    return App, Mail


(Lax, LaxMail), (Strict, StrictMail) = release(is_strict=False), release(is_strict=True)
BAD, GOOD = LaxMail("nobody", ["urgent"]), LaxMail("ann@example.com")
mail = Strict.mail


def test_jobs_in_every_state_are_set_aside_and_can_be_discarded_or_run_by_corrected_code() -> None:
    app = Sandbox(Lax())
    app.call(Lax.mail.push, BAD)
    app.call(Lax.mail.take)
    app.call(Lax.mail.push, BAD, HOUR)
    app.call(Lax.mail.push, BAD, key="k")
    app.call(Lax.mail.push, GOOD)
    app.restart(Strict())
    app.advance(HOUR)
    assert app.call(mail.take).id == 4
    assert app.call(mail.counts) == {"delayed": 0, "ready": 0, "taken": 1, "dead": 3}
    assert app.call(mail.discard, 1)
    for query in ((mail.get, 2), (mail.scan,), (mail.dead,)):
        with pytest.raises(replog.CommandFailed, match="job 2 "):
            app.call(*query)
    app.restart(Lax())
    assert app.call(Lax.mail.requeue, 3)
    assert app.call(Lax.mail.take).value == BAD


def test_a_worker_asks_again_at_once_after_a_long_run_of_undecodable_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{Queue.__module__}.SET_ASIDE_MAX", 2)
    app = Sandbox(Lax())
    for value in (BAD, BAD, BAD, GOOD):
        app.call(Lax.mail.push, value)
    app.restart(Strict())
    assert (app.call(mail._next, "me", ""), app._applier.summary().timers_pending) == (None, 0)
    assert app.call(mail._next, "me", "").id == 4


def test_an_undecodable_job_fails_the_call_until_finalized() -> None:
    app = unfinalized(Lax())
    for value in [GOOD] * 16 + [BAD]:  # a starting node decodes the first rows
        app.call(Lax.mail.push, value)
    app.restart(Strict())
    with pytest.raises(replog.CommandFailed):
        app.call(mail.discard, 17)
    finalize(app)
    assert app.call(mail.discard, 17)


def test_a_schedule_goes_on_and_can_be_replaced_or_removed() -> None:
    app = Sandbox(Lax())
    for name in "ab":
        app.call(Lax.mail.schedule, name, "@hourly", BAD)
    app.restart(Strict())
    app.advance(2 * HOUR)
    assert (app.call(mail.take), app.call(mail.counts)["dead"]) == (None, 4)
    with pytest.raises(replog.CommandFailed, match="schedule 'a'"):
        app.call(mail.schedules)
    app.call(mail.schedule, "a", "@hourly", StrictMail(GOOD.to))
    assert app.call(mail.unschedule, "b")
    assert [one.value.to for one in app.call(mail.schedules)] == [GOOD.to]
