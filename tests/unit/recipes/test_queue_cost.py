"""A queue saves scans and decodings where it can, and writes exactly what it would write without that."""

import random
from collections.abc import Iterator
from datetime import timedelta
from typing import Any
from unittest import mock

import pytest

import replog
from replog.recipes import Queue
from replog.recipes.parts.value_table import ValueTable
from replog.service.tables.index import Index
from replog.service.tables.table import Table
from replog.testing import Sandbox

from .audited import queue_violations

SECOND = timedelta(seconds=1)


class App(replog.Service):
    mail = Queue[str](lease=5 * SECOND, attempts_max=3)

    @replog.invariant
    def is_consistent(self) -> Iterator[str]:
        return queue_violations(self.mail)


def digests(seed: int) -> list[bytes]:
    """Run random commands, and return the digest of all writes and results after each."""
    app, rng, mail, found = Sandbox(App()), random.Random(seed), App.mail, []
    attempts: list[tuple[int, int]] = []
    for number in range(80):
        action = rng.choice(["push", "push", "next", "next", "exchange", "release", "fail", "withdraw", "wait"])
        taker, grants = f"t{rng.randint(max(0, number - 3), number)}", []
        if action == "push":
            app.call(mail.push, "a", rng.choice([None, None, SECOND]))
        elif action == "wait":
            app.advance(2 * SECOND)
        elif action == "withdraw":
            app.call(mail.withdraw, taker)
        elif action == "next" or not attempts:
            grants = [grant] if (grant := app.call(mail._next, taker, "")) else []
        elif action == "exchange":
            call: tuple[Any, ...] = mail._exchange, *attempts.pop(), [f"a{number}", f"b{number}"], ""
            is_ended, grants = app.call(*call)
            if is_ended:
                ids = [grant.id for grant in grants]
                assert [grant.id for grant in app.call(*call)[1]] == ids  # a repeat takes no further job
        else:
            app.call(getattr(mail, action), *attempts.pop(rng.randrange(len(attempts))))
        attempts += [(grant.id, grant.attempt) for grant in grants]
        found.append(app.digest)
    return found


def first_by_scan(index: Index[Any, Any, Any], prefix: bytes, start: Any = None, stop: Any = None) -> Any:
    return next((row for _, row in index._rows([(prefix, start, stop)], False)), None)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_savings_change_no_write_and_no_result(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with_savings = digests(seed)
    monkeypatch.setattr(ValueTable, "_is_simple", property(lambda _: False))
    monkeypatch.setattr(Index, "_first", first_by_scan)
    assert digests(seed) == with_savings


def test_a_job_that_is_taken_ahead_costs_one_scan_and_two_decodings() -> None:
    class Plain(replog.Service):
        mail = Queue[str]()

    app, mail = Sandbox(Plain()), Plain.mail
    app.call(mail.push, "a")
    app.call(mail._next, "first", "")
    with (
        mock.patch.object(app._store, "window", wraps=app._store.window) as window,
        mock.patch.object(ValueTable, "_decode_row", autospec=True, side_effect=Table._decode_row) as decode,
    ):
        app.call(mail.push, "b")
        window.reset_mock()  # the first ready job looks for an idle worker
        is_ended, grants = app.call(mail._exchange, 1, 1, ["second"], "")
    assert (is_ended, [grant.id for grant in grants]) == (True, [2])
    assert (window.call_count, decode.call_count) == (1, 2)
