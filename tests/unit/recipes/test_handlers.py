"""Handlers, results, retry options and bulk commands of a queue, with real workers in a sandbox."""

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from datetime import timedelta
from typing import Any

import attrs
import msgspec
import pytest
from structlog.testing import capture_logs

import replog
from replog.apply.execution.long_queries import _SnapshotReader
from replog.apply.execution.snapshots import Snapshot
from replog.apply.row_errors import PREFIX
from replog.apply.timers.failed_timers import FAILED_TIMERS_QUERY, FailedTimers
from replog.recipes import Delivery, DoNotRetry, Job, Queue, RetryAfter
from replog.recipes.parts import queue as queue_module
from replog.service.schema.description import schema_at
from replog.service.tools.schema_report.report import compare
from replog.service.tools.schema_report.schema_file import Deployed
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import finalize, unfinalized

from .audited import queue_violations

SECOND, HOUR = timedelta(seconds=1), timedelta(hours=1)
LEASE = 30 * SECOND


@attrs.frozen
class Receipt:
    number: int


class Billing(replog.Service):
    charges = Queue[str, Receipt](attempts_max=2, time_limit=2 * LEASE)
    mail = Queue[str](attempts_max=1)
    events = replog.Table[int, tuple[str, int, str]]()
    lists = replog.Table[None, list[int]]()
    fault = replog.Table[None, str]()

    @replog.command
    def set_fault(self, fault: str) -> None:
        self.fault[None], self.lists[None] = fault, []

    @charges.on_done
    def charged(self, job: Job[str], receipt: Receipt) -> None:
        self._note("done", job, str(receipt.number))

    @charges.on_dead
    def failed(self, job: Job[str]) -> None:
        self._note("dead", job, job.error)

    def _note(self, event: str, job: Job[str], detail: str) -> None:
        self.events[len(self.events)] = event, job.id, detail
        self.mail.push(event, HOUR)
        match self.fault.get(None):
            case "literal":
                raise RuntimeError("the ledger is closed")
            case "address":
                raise OSError(f"no route for {object()!r}")
            case "rejection":
                raise replog.Rejected("no")
            case "in place":
                self.lists[None].append(1)
            case "recursion":
                (again := lambda: again())()
            case "exit":
                raise SystemExit

    @replog.invariant
    def the_tables_agree(self) -> Iterator[str]:
        yield from queue_violations(self.charges)
        jobs = list(self.charges._jobs.values())
        if list(self.charges._unhandled_results) != [job.id for job in jobs if job.failed_handler == "on_done"]:
            yield "a result is lost or left behind"
        if set(self.charges._ready_by_time) != {queue_module._time_key(job) for job in jobs if job.state == "ready"}:
            yield "the ready jobs are not listed by time"


charges = Billing.charges


@pytest.fixture
def app() -> Sandbox:
    app = Sandbox(Billing())
    app.call(charges.push, "a")
    return app


def work(app: Sandbox, block: Callable[[Delivery[Any, Any]], object], queue: Any = charges, hours: int = 0) -> None:
    """Run a worker until it is idle. What ``block`` returns is the result."""
    with app.until_idle(hours * HOUR):
        for job in queue.jobs(app):
            with job:
                job.result = block(job)


def raising(error: Exception) -> Callable[[object], None]:
    def block(_job: object) -> None:
        raise error

    return block


def events(app: Sandbox) -> list[tuple[str, int, str]]:
    return list(app.rows(Billing.events).values())


def test_on_done_gets_the_result_and_may_push_a_job(app: Sandbox) -> None:
    work(app, lambda _: Receipt(7))
    assert events(app) == [("done", 1, "7")]
    assert (app.call(charges.scan), app.call(Billing.mail.get, 1).value) == ([], "done")


def stall(app: Sandbox) -> Receipt:
    app.advance(LEASE)
    return Receipt(1)


@pytest.mark.parametrize(
    ("block", "error"),
    [
        (lambda _: 1 / 0, "ZeroDivisionError: division by zero"),
        (lambda _: None, "TypeError: the block has not set job.result, which must be Receipt"),
        (lambda _: "text", "result must be Receipt"),
        (lambda _: Receipt(1 << 2**24), "the cluster has refused the result"),
        (stall, "the lease expired"),
    ],
)
def test_on_dead_runs_once_for_every_cause(app: Sandbox, block: Callable[[Sandbox], object], error: str) -> None:
    work(app, lambda _: block(app), hours=1)
    ((event, _, seen),) = events(app)
    assert event == "dead"
    assert error in seen
    job = app.call(charges.get, 1)
    assert (job.state, job.attempt, job.is_handled, job.failed_handler) == ("dead", 2, True, "")


def test_a_job_stays_dead_after_on_dead(app: Sandbox) -> None:
    for taker in "ab":
        attempt = app.call(charges.take, taker, has_result=True).attempt
        for _ in range(3):
            app.call(charges.extend, 1, attempt)
            app.advance(LEASE - SECOND)
        app.advance(SECOND)
    assert events(app) == [("dead", 1, "the time limit was exceeded")]
    assert not app.call(charges.withdraw, "b")
    assert not app.call(charges.complete, 1, 2, Receipt(1))
    assert app.call(charges.take, "b", has_result=True) is None
    with pytest.raises(replog.Rejected, match="already run"):
        app.call(charges.requeue, 1)
    assert app.call(charges.requeue_dead) == {"done": 0, "skipped": 1, "pending": 0}
    assert len(events(app)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["literal", "address", "rejection", "in place", "recursion", "exit"])
@pytest.mark.parametrize("handler", ["on_done", "on_dead"])
def test_a_failed_handler_is_undone_and_requeue_runs_only_it(app: Sandbox, handler: str, fault: str) -> None:
    app.call(Billing.set_fault, fault)
    work(app, (lambda _: Receipt(7)) if handler == "on_done" else raising(DoNotRetry("declined")), hours=1)
    job = app.call(charges.get, 1)
    assert (job.state, job.failed_handler, job.is_handled, job.attempt) == ("dead", handler, False, 1)
    assert job.error.startswith(f"{handler} raised ")
    assert ("the ledger is closed" in job.error) == (fault == "literal")
    assert app.call(charges.result_of, 1) == (Receipt(7) if handler == "on_done" else None)
    assert (events(app), app.call(Billing.mail.scan), len(app.timer_failures)) == ([], [], 1)
    assert not app.call(charges.requeue, 1)
    assert attrs.evolve(app.call(charges.get, 1), error=job.error) == job
    app.call(Billing.set_fault, "")
    assert app.call(charges.requeue, 1)
    declined = "replog.recipes.retries.DoNotRetry: declined"
    assert events(app) == [("done", 1, "7") if handler == "on_done" else ("dead", 1, declined)]
    assert app.call(charges.counts) == {"delayed": 0, "ready": 0, "taken": 0, "dead": handler == "on_dead"}


def failing(error: Exception) -> tuple[Sandbox, Any]:
    """Return a sandbox and its service, in which each handler has raised ``error`` for one job."""

    class App(replog.Service):
        jobs = Queue[int]()
        copies = replog.Table[int, str]()

        @jobs.on_done
        @jobs.on_dead
        def ended(self, job: Job[int]) -> None:
            if not self.copies:
                raise error

        @replog.command
        def end_jobs(self) -> None:
            self.jobs.ack(self.jobs.push(1), self.jobs.take().attempt)
            self.jobs.fail(self.jobs.push(2), self.jobs.take().attempt, "declined", retry=False)

        @replog.command
        def copy_errors(self) -> None:
            self.copies.update({job.id: job.error for job in self.jobs.dead()})

        @replog.command
        def discard_and_undo(self) -> None:
            with suppress(KeyError), self.atomic():
                self.jobs.discard(1)
                raise KeyError

    app = Sandbox(App())
    app.call(App.end_jobs)
    return app, App


@pytest.mark.slow
def test_only_a_query_sees_the_exception_of_a_handler() -> None:
    digests = set()
    for error, text in [
        (ValueError("closed"), "ValueError: closed"),
        (replog.Rejected("is\nshut"), "Rejected: is shut"),
    ]:
        app, service = failing(error)
        expected = [f"on_done raised {text}", f"on_dead raised {text}\ndeclined"]
        for query in (service.jobs.dead, service.jobs.scan):
            assert [job.error for job in app.call(query)] == expected
        failed = msgspec.msgpack.decode(app.query(FAILED_TIMERS_QUERY), type=FailedTimers).recent
        assert [(one.method, " ".join(one.error.split())) for one in failed] == [
            ("jobs.on_done", text),
            ("jobs.on_dead", text),
        ]
        app.call(service.copy_errors)
        assert app.rows(service.copies) == {
            1: "on_done raised an exception",
            2: "on_dead raised an exception\ndeclined",
        }
        digests.add(app.digest)
    assert len(digests) == 1


@pytest.mark.parametrize("action", ["requeue", "discard"])
def test_the_exception_of_a_handler_lasts_as_long_as_its_marker(action: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.apply.timers.failed_timers.KEPT_MAX", 1)
    app, service = failing(OSError("closed"))
    app.call(service.discard_and_undo)
    app.restart(service())
    assert app.call(service.jobs.get, 1).error == "on_done raised OSError: closed"
    with closing(_SnapshotReader(Snapshot(app._store, app._applier.versions), lambda: None, 1)) as view:
        assert view.row_error(next(app._store.scan_records(PREFIX))[0].removeprefix(PREFIX)) == "OSError: closed"
    app.call(service.copy_errors)  # the handlers succeed from now on
    app.call(getattr(service.jobs, f"{action}_dead"))
    assert list(app._store.scan_records(PREFIX)) == []


@pytest.mark.slow
def test_a_job_that_cannot_be_decoded_waits_with_a_marker() -> None:
    refused: set[int] = set()

    @attrs.frozen
    class Amount:
        cents: int = attrs.field(validator=lambda _self, _field, cents: 1 / (cents not in refused))

    class App(replog.Service):
        jobs = Queue[Amount]()
        seen = replog.Table[int, None]()

        @jobs.on_dead
        def died(self, job: Job[Amount]) -> None:
            self.seen[job.value.cents] = None

    app = Sandbox(App())
    app.call(App.jobs.push, Amount(5))
    refused.add(5)
    assert app.call(App.jobs.take) is None
    refused.clear()
    assert (app.call(App.jobs.get, 1).failed_handler, app.rows(App.seen)) == ("on_dead", {})
    assert app.call(App.jobs.requeue, 1)
    assert app.rows(App.seen) == {5: None}


def test_nobody_outside_can_call_a_handler(app: Sandbox) -> None:
    with pytest.raises(TypeError, match="not a command"):
        app.call(Billing.failed, Job(1, "a", "dead"))
    with pytest.raises(replog.CommandFailed, match="has no method"):
        app.submit(msgspec.msgpack.encode(("failed", {})))


@pytest.mark.slow
def test_a_worker_that_cannot_send_a_result_gets_no_job(app: Sandbox) -> None:
    class Old(replog.Service):
        charges = Queue[str]()

    for call in (lambda: next(Old.charges.jobs(app)), lambda: app.call(charges.take)):
        with pytest.raises(replog.Rejected, match="need a result"):
            call()
    assert app.call(charges.take, has_result=True).attempt == 1
    with pytest.raises(replog.Rejected, match="need a result"):
        app.call(charges.ack, 1, 1)


def test_a_result_for_a_queue_without_one_is_an_error(app: Sandbox) -> None:
    app.call(Billing.mail.push, "hello")
    work(app, lambda _: 5, Billing.mail)
    assert "has no result" in app.call(Billing.mail.get, 1).error


@pytest.mark.parametrize(
    ("error", "state", "delay"),
    [
        (DoNotRetry(), "dead", None),
        (ExceptionGroup("", [RetryAfter(HOUR), DoNotRetry()]), "dead", None),
        (RetryAfter(5 * HOUR, "rate limit"), "delayed", 5 * HOUR),
        (ExceptionGroup("", [RetryAfter(HOUR), OSError(), RetryAfter(2 * HOUR)]), "delayed", 2 * HOUR),
        (RetryAfter(-HOUR), "dead", None),  # it is retried at once, and each attempt counts
    ],
)
def test_a_block_chooses_its_retry(app: Sandbox, error: Exception, state: str, delay: timedelta | None) -> None:
    work(app, raising(error))
    job = app.call(charges.get, 1)
    assert (job.state, job.until and job.until - app.now) == (state, delay)


@pytest.mark.slow
def test_below_version_12_a_retry_option_is_an_ordinary_failure() -> None:
    class App(replog.Service):
        jobs = Queue[str]()

    app = unfinalized(App(), 11)
    app.call(App.jobs.push, "a")
    work(app, raising(DoNotRetry()), App.jobs)
    job = app.call(App.jobs.get, 1)
    assert (job.state, job.until, job._since_ms) == ("delayed", app.now + SECOND, 0)


class Strict(Queue[str]):
    """It has the signature of ``fail`` without options, and cannot discard one job."""

    @replog.command
    def fail(self, id: int, attempt: int, error: str = "") -> bool:
        return super().fail(id, attempt, error)

    @replog.command
    def discard(self, id: int) -> bool:
        return super().discard(id) and bool(1 / (id - 3))


class Subclassed(replog.Service):
    jobs = Strict(attempts_max=2)


@pytest.mark.parametrize("error", [DoNotRetry(), RetryAfter(HOUR)])
def test_a_retry_option_that_a_subclass_lacks_is_an_ordinary_failure(error: Exception) -> None:
    app = Sandbox(Subclassed())
    app.call(Subclassed.jobs.push, "a")
    work(app, raising(error), Subclassed.jobs)
    job = app.call(Subclassed.jobs.get, 1)
    assert (job.state, job.until) == ("delayed", app.now + SECOND)


@pytest.mark.slow
def test_a_batch_skips_a_job_for_which_a_subclass_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_module, "BATCH_JOBS_MAX", 2)
    app, jobs = Sandbox(Subclassed()), Subclassed.jobs
    for value in "abcde":
        app.call(jobs.push, value)
    work(app, raising(OSError()), jobs, hours=1)
    app.call(jobs.discard_dead)
    app.advance(60 * SECOND)
    assert ([job.id for job in app.call(jobs.scan)], len(app.timer_failures)) == ([3], 1)


@pytest.mark.slow
def test_a_handler_that_takes_no_result_keeps_none() -> None:
    class App(replog.Service):
        jobs = Queue[str, Receipt]()

        @jobs.on_done
        def done(self, job: Job[str]) -> None:
            raise KeyError("missing")

    app = Sandbox(App())
    app.call(App.jobs.push, "a")
    work(app, lambda _: Receipt(1), App.jobs)
    assert app.call(App.jobs.result_of, 1) is None
    assert app.call(App.jobs.get, 1).error == "on_done raised KeyError: 'missing'"


def test_a_failed_handler_frees_the_key_once(app: Sandbox) -> None:
    app.call(charges.discard, 1)
    app.call(Billing.set_fault, "literal")
    first = app.call(charges.push, "a", key="k")
    work(app, lambda _: Receipt(7))
    second = app.call(charges.push, "b", key="k")
    app.call(Billing.set_fault, "")
    assert app.call(charges.requeue, first)
    assert app.call(charges.push, "c", key="k") == second != first


def caused(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (ExceptionGroup("x", [OSError("a"), ExceptionGroup("y", [KeyError("b")])]), "OSError: a; KeyError: 'b'"),
        (ExceptionGroup("x", [OSError("a")] * 7), "OSError: a; and 2 more"),
        (caused(ValueError("a"), ExceptionGroup("x", [OSError("b")])), "ValueError: a, caused by OSError: b"),
        (SyntaxError("bad", ("a.py", 1, 1, "x y")), "SyntaxError: bad"),
        (TimeoutError(), "TimeoutError in block (test_handlers.py:"),
    ],
)
def test_the_error_of_a_job_names_its_causes(app: Sandbox, error: Exception, text: str) -> None:
    work(app, raising(error))
    assert app.call(charges.get, 1).error.startswith(text)


def test_json_has_no_private_field(app: Sandbox) -> None:
    call = {"method": "charges.get", "body": b'{"id": 1}', "kinds": ["query"]}
    shown = msgspec.json.decode(msgspec.msgpack.decode(app.query(msgspec.msgpack.encode(("?http.call", call))))["json"])
    assert set(shown) == {field.name for field in attrs.fields(Job) if not field.name.startswith("_")}


@pytest.mark.slow
@pytest.mark.parametrize("action", ["requeue", "discard"])
def test_one_command_reaches_the_jobs_that_were_dead_then(action: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_module, "BATCH_JOBS_MAX", 2)
    app, mail = Sandbox(Billing()), Billing.mail
    for value in "abcdefg":
        app.call(mail.push, value)
    work(app, raising(OSError()), mail)
    app.call(mail.push, "late")
    assert app.call(getattr(mail, f"{action}_dead")) == {"done": 2, "skipped": 0, "pending": 5}
    app.advance(queue_module.BATCH_PAUSE)
    work(app, raising(OSError()), mail)  # these die between two batches
    app.advance(SECOND)
    expected = dict.fromkeys("abcd", "dead") | dict.fromkeys("efg", "ready") if action == "requeue" else {}
    assert {job.value: job.state for job in app.call(mail.scan)} == expected | {"late": "dead"}


def test_the_gauges_have_the_job_that_has_waited_longest(app: Sandbox) -> None:
    def gauges() -> tuple[int, float]:
        counts, since_ms, _ = msgspec.msgpack.decode(app.query(msgspec.msgpack.encode(("?queues", {}))))["charges"]
        return counts["ready"], since_ms and app.now.timestamp() - since_ms / 1000

    app.call(charges.fail, 1, app.call(charges.take, has_result=True).attempt, delay=HOUR)
    assert gauges() == (0, 0)
    app.call(charges.push, "b")
    app.advance(2 * HOUR)
    assert gauges() == (2, 7200)
    app.call(charges.discard, 2)
    assert gauges() == (1, 3600)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_random_calls_agree_with_a_model(seed: int) -> None:
    """The model has each job's state and failures, and the handler that it still owes."""
    draw, app, fault = random.Random(seed), Sandbox(Billing()), ""
    model: dict[int, list[Any]] = {}
    handled: Counter[tuple[str, int]] = Counter()

    def end(id: int, event: str) -> None:
        model[id][0], model[id][2] = "dead", event if fault else "none"
        handled[event, id] += not fault
        if not fault and event == "done":
            del model[id]

    def fail(id: int, may_retry: bool) -> None:
        model[id][:2] = "ready", model[id][1] + 1
        if not may_retry or model[id][1] == 2:
            end(id, "dead")

    for _ in range(80):
        id = draw.choice([0, *model])
        job = app.call(charges.get, id)
        is_taken, attempt = job is not None and job.state == "taken", job.attempt if job else 0
        match draw.choice(("push", "take", "take", "complete", "fail", "expire", "fault", "requeue", "all", "discard")):
            case "push":
                model[app.call(charges.push, "a")] = ["ready", 0, ""]
            case "take" if taken := app.call(charges.take, has_result=True):
                model[taken.id][0] = "taken"
            case "complete" if app.call(charges.complete, id, attempt, Receipt(id)) or is_taken:
                end(id, "done")
            case "fail" if app.call(charges.fail, id, attempt, retry=(retry := draw.random() < 0.7), delay=0 * SECOND):
                fail(id, retry)
            case "expire":
                app.advance(LEASE)
                for one in [one for one in model if model[one][0] == "taken"]:
                    fail(one, True)
            case "fault":
                app.call(Billing.set_fault, fault := draw.choice(("", "address")))
            case "requeue" | "all" as action:
                with suppress(replog.Rejected):
                    app.call(charges.requeue_dead) if action == "all" else app.call(charges.requeue, id)
                for one in [
                    one for one in model if model[one][2] in ("done", "dead") and (action == "all" or one == id)
                ]:
                    end(one, model[one][2])
            case "discard" if draw.random() < 0.3:
                app.call(charges.discard, id)
                model.pop(id, None)
        owed = {job.id: job.failed_handler[3:] or "none" * job.is_handled for job in app.call(charges.scan)}
        assert {job.id: [job.state, job.failures, owed[job.id]] for job in app.call(charges.scan)} == model
        assert Counter(event[:2] for event in events(app)) == +handled
    assert max(handled.values(), default=0) <= 1


def test_withdraw_does_not_revive_a_job_whose_on_done_has_failed(app: Sandbox) -> None:
    app.call(Billing.set_fault, "literal")
    app.call(charges.take, "ann", has_result=True)
    app.call(charges.complete, 1, 1, Receipt(7))
    assert not app.call(charges.withdraw, "ann")
    assert app.call(charges.take, "ann", has_result=True) is None


def test_on_dead_runs_for_a_job_with_a_key(app: Sandbox) -> None:
    app.call(charges.push, "b", key="k")
    work(app, raising(DoNotRetry()))
    assert [event[:2] for event in events(app)] == [("dead", 1), ("dead", 2)]


def test_a_late_acknowledgement_takes_no_job_for_a_worker_without_results(app: Sandbox) -> None:
    with pytest.raises(replog.Rejected, match="need a result"):
        app.call(charges._exchange, 99, 1, ["ann"], "old")


def test_a_job_has_no_time_of_its_state_below_version_12() -> None:
    app, jobs = unfinalized(Subclassed(), 11), Subclassed.jobs
    app.call(jobs.push, "a")
    for state in ("ready", "dead"):
        app.call(jobs.take)
        app.advance(LEASE)
        job = app.call(jobs.get, 1)
        assert (job.state, job._since_ms, app.rows(jobs._ready_by_time)) == (state, 0, {})


# --- declarations and versions ---


class V1(replog.Service):
    charges = Queue[str]()


def next_version(since: int, **keywords: Any) -> Any:
    class V2(replog.Service, **keywords):
        charges = Queue[str, Receipt]()
        seen = replog.Table[int, Receipt]()

        @charges.on_done(since=since)
        def charged(self, job: Job[str], receipt: Receipt) -> None:
            self.seen[job.id] = receipt

    return V2


def report(old: Any, new: Any) -> Any:
    layout = old._replog_layout
    return compare(new._replog_layout, Deployed("", layout.version, schema_at(layout, layout.version)))


@pytest.mark.slow
def test_a_handler_on_a_deployed_queue_needs_a_version() -> None:
    found = report(V1, unversioned := next_version(1))
    assert [one.subject for one in found.changes if one.verdict == "missing"] == ["handler charges.on_done"]
    assert [edit.code for edit in found.edits] == [
        "class V2(..., version=2):",
        "@charges.on_done(since=2)\ndef charged(...)",
    ]
    with pytest.raises(replog.SchemaChanged, match="the handler on_done is new"):
        Sandbox(V1()).restart(unversioned())
    assert not report(unversioned, V1).is_complete
    assert report(unversioned, next_version(1)).changes == []


@pytest.mark.slow
def test_another_result_type_needs_the_previous_class() -> None:
    def changed(**keywords: Any) -> Any:
        class V3(replog.Service, **keywords):
            charges = Queue[str, int]()
            seen = replog.Table[int, Receipt]()

            @charges.on_done
            def charged(self, job: Job[str], number: int) -> None: ...

        return V3

    old = next_version(1)
    assert "previous=" in report(old, changed()).edits[-1].code
    new = changed(version=2, previous=old)
    assert report(old, new).is_complete
    app = Sandbox(new(), version=1)
    for refused in (new, old):  # before and after the activation
        app.call(new.charges.push, "a")
        with pytest.raises(replog.CommandFailed, match="another type"):
            next(refused.charges.jobs(app))
        app.upgrade()


@pytest.mark.slow
@pytest.mark.parametrize("keywords", [{"since": 2}, {"since": 1, "previous": V1}])
def test_a_new_worker_works_across_the_activation(keywords: dict[str, Any]) -> None:
    new = next_version(version=2, **keywords)
    assert report(V1, new).is_complete
    app = unfinalized(V1(), 11)
    for value in "abc":
        app.call(V1.charges.push, value)
    app.restart(new())

    def block(job: Delivery[str, Receipt]) -> Receipt:
        if job.id == 2:
            with pytest.raises(replog.SchemaChanged, match="finalize"):
                app.upgrade()
            finalize(app, 12)
            app.upgrade()
        return Receipt(job.attempt)

    work(app, block, new.charges)
    assert (app.rows(new.seen), app.call(new.charges.scan)) == ({2: Receipt(1), 3: Receipt(1)}, [])


def test_a_new_queue_with_handlers_takes_no_job_below_version_12() -> None:
    with pytest.raises(replog.CommandFailed, match="finalize"):
        unfinalized(Billing(), 11).call(charges.push, "a")


@pytest.mark.slow
def test_a_part_has_handlers_and_a_subclass_overrides_them() -> None:
    class Outbox(replog.Part):
        jobs = Queue[str]()
        sent = replog.Table[str, str]()

        @jobs.on_done
        def done(self, job: Job[str]) -> None:
            self.sent[job.value] = "base"

    class Loud(Outbox):
        def done(self, job: Job[str]) -> None:
            self.sent[job.value] = "loud"

    class App(replog.Service):
        first, second, third = Outbox(), Outbox(), Loud()

    app, parts = Sandbox(App()), {"a": App.first, "b": App.second, "c": App.third}
    for value, part in parts.items():
        app.call(part.jobs.push, value)
        work(app, lambda _: None, part.jobs)
    assert [app.rows(part.sent) for part in parts.values()] == [{"a": "base"}, {"b": "base"}, {"c": "loud"}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("@q.on_done\n def f(self, job, result): ...", "declare its type"),
        ("@q.on_dead\n def f(self): ...", "must take"),
        ("@q.on_dead\n async def f(self, job): ...", "plain function"),
        ("@q.on_dead(since=2)\n def f(self, job): ...", "needs version 2"),
        ("@q.on_dead\n def f(self, job): ...\n @q.on_dead\n def g(self, job): ...", "two on_dead handlers"),
        ("@replog.command\n @q.on_dead\n def f(self, job: int): ...", "cannot also be"),
        ("@V1.charges.on_dead\n def f(self, job): ...", "attribute of its class"),
    ],
)
def test_a_wrong_declaration_is_refused(body: str, message: str) -> None:
    with pytest.raises(TypeError, match=message):
        exec(f"class App(replog.Service):\n q = Queue[str]()\n {body}\nSandbox(App())", dict(globals()))


@pytest.mark.parametrize(
    ("version", "others", "state", "failures"),
    [(13, [], "delayed", 0), (13, [OSError()], "dead", 2), (12, [], "dead", 2)],
)
def test_a_postponed_job_loses_no_attempt(version: int, others: list[Exception], state: str, failures: int) -> None:
    app = unfinalized(Billing(), cluster_version=version)
    app.call(Billing.charges.push, "a")
    for _ in range(2):
        app.advance(HOUR)
        with capture_logs() as logged, next(Billing.charges.jobs(app)):
            raise ExceptionGroup("", [RetryAfter(HOUR, is_failure=False), *others])
        assert [one["event"] for one in logged].count("job_failed") == bool(failures)
        job = app.call(Billing.charges.get, 1)
        assert job.state == "dead" or job.until == app.now + HOUR
    assert (job.state, job.failures) == (state, failures)


def test_a_job_that_is_postponed_without_a_delay_goes_behind_the_others() -> None:
    app, order = Sandbox(Billing()), []
    for value in "ab":
        app.call(Billing.mail.push, value)
    for _ in range(4):
        with next(Billing.mail.jobs(app)) as job:
            order.append(job.value)
            raise RetryAfter(timedelta(0), is_failure=False)
    assert order == list("abab")
