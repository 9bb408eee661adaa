"""A ``KV``, ``Queue`` or ``Log`` with ``up`` and ``down`` serves old and new clients throughout a deploy."""

from collections.abc import Callable
from functools import cache
from itertools import count, islice
from random import Random
from typing import Any, NamedTuple
from unittest import mock

import attrs
import pydantic
import pytest

import replog
from replog.recipes import KV, Log, Queue, RevisionMismatch
from replog.service.calls.method_lookup import method_of
from replog.service.versions.converting_caller import ConvertingCaller
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import finalize, unfinalized


@attrs.frozen
class Price:
    cents: int


@attrs.frozen
class Offer:
    amount: int
    note: str = ""


class Bid(pydantic.BaseModel, frozen=True):
    amount: pydantic.NonNegativeInt


class Values(NamedTuple):
    """A type, with the functions from and to the model's numbers."""

    hint: Any
    of: Callable[[int], Any]
    number: Callable[[Any], int]


INT, PRICE = Values(int, int, int), Values(Price, Price, lambda price: price.cents)
CHANGES = {
    "record": (PRICE, Values(Offer, Offer, lambda offer: offer.amount)),
    "unit": (INT, Values(int, lambda number: number * 1000, lambda value: value // 1000)),
    "model": (PRICE, Values(Bid, lambda number: Bid(amount=number), lambda bid: bid.amount)),
    "union": (PRICE._replace(hint=Price | str), Values(Offer | str, Offer, lambda offer: offer.amount)),
    "untyped": (INT._replace(hint=Any), Values(list[int], lambda number: [number], sum)),
}
both_styles = pytest.mark.parametrize("has_previous", [False, True])


@cache
def services(change: str, has_previous: bool) -> tuple[Any, Any]:
    old, new = CHANGES[change]

    def migrated(part):
        part.migrate(to=2, old=old.hint, up=lambda v: new.of(old.number(v)), down=lambda v: old.of(new.number(v)))
        return part

    class Old(replog.Service):
        kv, queue, log = KV[old.hint](), Queue[old.hint](), Log[old.hint]()

    class New(replog.Service, version=2, previous=Old if has_previous else None):
        kv, queue, log = migrated(KV[new.hint]()), migrated(Queue[new.hint]()), migrated(Log[new.hint]())

    return Old, New


class History:
    """Random calls of both clients. A dict and two lists of numbers are the oracle."""

    def __init__(self, seed: int, change: str, has_previous: bool) -> None:
        self.random, self.sandbox = Random(seed), Sandbox(services(change, has_previous)[0]())
        pairs = zip(services(change, has_previous), CHANGES[change], strict=True)
        self.clients = [(cls, values.of, self.sandbox.watch(cls.kv), {}) for cls, values in pairs]
        self.kv, self.queue, self.log, self.keyed = {}, [], [], []

    def step(self) -> None:
        random, sandbox, call = self.random, self.sandbox, self.sandbox.call
        (cls, of, watch, copy), key, number = random.choice(self.clients), random.choice("ab"), random.randrange(3)
        match random.randrange(8):
            case 0:
                call(cls.kv.put, key, of(number))
                self.kv[key] = number
            case 1:
                is_set = call(cls.kv.compare_and_set, key, of(number), of(number + 1))
                assert is_set == (self.kv.get(key) == number)
                self.kv |= {key: number + 1} if is_set else {}
            case 2:
                found, slot = sandbox.call_with_slot(cls.kv.scan)
                for batch in watch.until(slot):
                    copy |= {change.key: change.value for change in batch.changes}
                assert found == copy == {key: of(number) for key, number in self.kv.items()}
                assert call(cls.kv.get, key) == found.get(key)
            case 3:
                call(cls.queue.push, of(number))
                self.queue.append(number)
                assert [job.value for job in call(cls.queue.scan)] == list(map(of, self.queue))
            case 4 if self.queue:
                with next(cls.queue.jobs(sandbox)) as job:
                    pass
                assert job.value == of(self.queue.pop(0))
            case 5:
                self.log += [number, 7]
                assert call(cls.log.extend, [of(number), of(7)]) == len(self.log)
                assert [record.value for record in call(cls.log.read)] == list(map(of, self.log))
            case _:
                if not self.keyed or random.random() < 0.3:
                    self.log.append(number)
                    self.keyed.append(len(self.log))
                for position in (self.keyed[-1], random.choice(self.keyed)):
                    keyed = sandbox.with_options(idempotency_key=str(position))
                    assert keyed.call(cls.log.append, of(self.log[position - 1])) == position
                with pytest.raises(replog.IdempotencyConflict):
                    keyed.call(cls.log.append, of(99))


def run_history(seed: int, change: str, has_previous: bool) -> None:
    history, (old, new) = History(seed, change, has_previous), services(change, has_previous)
    sandbox = history.sandbox
    for ship, code in ((sandbox.restart, new), (sandbox.restart, old), (sandbox.upgrade, new), (sandbox.restart, new)):
        ship(code())
        for _ in range(20):
            history.step()
        for cls, of, _, _ in history.clients:
            with cls.log.follow(sandbox) as records:
                assert [one.value for one in islice(records, len(history.log))] == list(map(of, history.log))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "change", "has_previous"),
    [
        pytest.param(seed, change, has_previous, marks=() if has_previous == seed % 2 else pytest.mark.long)
        for seed, change in enumerate(CHANGES)
        for has_previous in (False, True)
    ],
)
def test_both_clients_agree_with_a_model_through_a_deploy_a_rollback_and_the_activation(seed, change, has_previous):
    run_history(seed, change, has_previous)


@pytest.mark.slow
@both_styles
def test_no_client_loses_what_only_the_new_type_holds(has_previous):
    old, new = services("record", has_previous)
    sandbox, noted = Sandbox(new(), version=1), Offer(1, "note")
    with pytest.raises(replog.CommandFailed, match="cannot store the argument value"):
        sandbox.call(new.kv.put, "a", noted)
    with pytest.raises(RevisionMismatch):
        sandbox.call(new.kv.put, "a", Offer(1), expect=5)
    sandbox.upgrade()
    sandbox.submit(method_of(new.kv.put).encode_call(("a", noted), {}))
    assert sandbox.call(new.kv.get, "a") == noted  # this client has last seen version 1
    with pytest.raises(replog.CommandFailed, match="would overwrite"):
        sandbox.call(old.kv.put, "a", sandbox.call(old.kv.get, "a"))


@pytest.mark.slow
def test_only_the_first_call_under_each_version_needs_another_request():
    _, new = services("record", False)
    sandbox = Sandbox(new(), version=1)
    for then in (sandbox.upgrade, sandbox.close):
        with mock.patch.object(sandbox, "submit", wraps=sandbox.submit) as submit:
            for _ in range(3):
                sandbox.with_options(timeout=1).call(new.log.extend, [Offer(1)] * 200)
        assert submit.call_count == 4
        assert {record.value for record in sandbox.call(new.log.read)} == {Offer(1)}
        then()


@pytest.mark.slow
@both_styles
def test_a_repeated_take_returns_the_first_job_in_the_callers_type(has_previous):
    old, new = services("unit", has_previous)
    sandbox = Sandbox(old())
    before, after = (sandbox.with_options(idempotency_key=key) for key in "ab")
    for value in (1, 2):
        sandbox.call(old.queue.push, value)
    assert before.call(new.queue.take).value == 1000
    sandbox.upgrade(new())
    assert [one.call(cls.queue.take).value for one in (before, after) for cls in (new, old)] == [1000, 1, 2000, 2]


@pytest.mark.slow
def test_nodes_convert_for_a_previous_class_only_from_cluster_version_14():
    old, new = services("unit", True)
    sandbox = unfinalized(old(), 13)
    before, after = (sandbox.with_options(idempotency_key=key) for key in "ab")
    assert before.call(new.log.append, 1000) == 1
    sandbox.upgrade(new())
    assert (before.call(new.log.append, 1000), after.call(new.log.append, 2000)) == (1, 2)
    with pytest.raises(replog.CommandFailed, match="did not run"):
        sandbox.call(old.log.append, 3)
    with pytest.raises(replog.IdempotencyConflict):
        after.call(old.log.append, 2)
    finalize(sandbox, 14)
    assert (after.call(old.log.append, 2), sandbox.call(old.log.append, 3)) == (2, 3)


@pytest.mark.slow
def test_a_client_does_not_convert_for_nodes_that_ignore_its_version_bound():
    old, new = services("unit", True)
    sandbox = unfinalized(old(), 11)
    with pytest.raises(replog.CommandFailed, match="too new"):
        sandbox.call(new.kv.put, "a", 1000)
    sandbox.upgrade(new())
    sandbox.call(new.kv.put, "a", 1000)
    assert sandbox.rows(new.kv) == {"a": 1000}


def test_an_overridden_method_is_not_converted_for_a_previous_class():
    class Checked(KV[int]):
        def put(self, key: str, value: int) -> int:
            return super().put(key, value)

    class Old(replog.Service):
        kv = Checked()

    class New(replog.Service, version=2, previous=Old):
        kv = Checked()
        kv.migrate(to=2, old=int, up=lambda old: -old, down=lambda new: -new)

    for version, served, refused in ((1, Old, New), (2, New, Old)):
        (sandbox := Sandbox(New(), version=version)).call(served.kv.put, "a", 1)
        with pytest.raises(replog.CommandFailed, match="did not run"):
            sandbox.call(refused.kv.put, "a", 1)
        assert sandbox.call(refused.kv.get, "a") == -1


@both_styles
def test_each_of_three_versions_can_call_under_each_other(has_previous):
    classes = [replog.Service]
    for version in (1, 2, 3):

        class App(replog.Service, version=version, previous=classes[-1] if has_previous and version > 1 else None):
            kv = KV[int]()
            for to in range(2, version + 1):
                kv.migrate(to=to, old=int, up=lambda old: old * 10, down=lambda new: new // 10)

        classes.append(App)
    sandbox = Sandbox(classes[1]())
    for code in classes[1:]:
        if code is not classes[1]:
            sandbox.upgrade(code())
        for power, writer in enumerate(classes[1:]):
            sandbox.call(writer.kv.put, "a", 10**power)
            assert [sandbox.call(reader.kv.get, "a") for reader in classes[1:]] == [1, 10, 100]


def test_an_old_watch_leaves_out_only_what_down_refuses():
    class Old(replog.Service):
        kv = KV[int]()

    class New(replog.Service, version=2):
        kv = KV[str]()
        kv.migrate(to=2, old=int, up=str, down=int)

    sandbox = Sandbox(New(), command_bytes_max=200)  # the rows need several queries
    for text in "0123456789x":
        sandbox.call(New.kv.put, text, text)
    watch = sandbox.watch(Old.kv)
    with pytest.raises(replog.UndecodableChange) as raised:
        next(watch)
    assert (raised.value.keys, [change.value for change in next(watch).changes]) == (["x"], list(range(10)))


class Applied(list):
    def apply(self, record):
        self.append(record.value)

    def snapshot(self, file): ...

    def restore(self, file): ...


@pytest.mark.slow
@both_styles
async def test_async_stores_and_watches_continue_across_the_activation(has_previous):
    old, new = services("unit", has_previous)
    sandbox = Sandbox(new(), version=1)
    client, cents, millicents = sandbox.async_client(), Applied(), Applied()
    async with old.log.replicate(client, cents) as first, new.log.replicate(client, millicents) as second:
        for then in (sandbox.upgrade, sandbox.close):
            await first.submit(1)
            await second.submit(2000)
            await client.call(new.kv.put, "a", 3000)
            assert (await anext(client.watch([old.kv.under("a")]))).changes[0].value == 3
            then()
        await first.sync()
    assert (cents, millicents) == ([1, 2, 1, 2], [1000, 2000, 1000, 2000])


@pytest.mark.slow
@pytest.mark.parametrize("active", [1, 202612, 202700])
def test_the_number_of_requests_does_not_grow_with_the_version_numbers(active, monkeypatch):
    class Old(replog.Service, version=active):
        log = Log[int]()

    class New(replog.Service, version=202701):
        log = Log[str]()
        log.migrate(to=202701, old=int, up=str, down=int)

    class Later(New, version=202801):
        pass

    def encoded_for(*arguments, real=ConvertingCaller._encoded_for):
        assert next(requests) < 80
        return real(*arguments)

    requests, sandbox = count(), Sandbox(Old())
    monkeypatch.setattr(ConvertingCaller, "_encoded_for", encoded_for)
    keyed = sandbox.with_options(idempotency_key="a")
    assert keyed.call(New.log.append, "7") == 1
    with pytest.raises(replog.CommandFailed, match=f"version {active} cannot store"):
        sandbox.call(New.log.append, "07")
    sandbox.upgrade(Later())
    assert keyed.call(New.log.append, "7") == 1
    with pytest.raises(replog.IdempotencyConflict):
        keyed.call(New.log.append, "8")
    assert [one.value for one in sandbox.call(New.log.read)] == ["7"]
