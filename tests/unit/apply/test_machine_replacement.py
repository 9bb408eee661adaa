"""A node starts with another class unless that class would consume the pending timers."""

import sys
from datetime import timedelta
from types import ModuleType

import msgspec
import pytest

import replog
from replog.apply.applier import Applier
from replog.apply.deploys.versions import COMMAND_LISTS, NEWEST_CLUSTER_VERSION, VERSIONS_KEY
from replog.apply.submission_format import Commands, FoundCluster, OpenSession, Tick
from replog.errors import SchemaChanged
from replog.paxos.values import Batch, encode_value
from replog.storage.state.memory_store import MemoryStateStore
from shop_sm import Shop

from .harness import KEY

SET_TIMER = msgspec.msgpack.encode(["open", {}])


class Offers(replog.Service):
    expired = replog.Table[int, int]()

    @replog.command
    def open(self) -> None:
        self.after(timedelta(seconds=1), self.expire, "a long argument" * 30)

    @replog.command
    def expire(self, reason: str) -> None:
        self.expired[len(self.expired)] = 1


class Plain(replog.StateMachine):
    def apply(self, state, command):
        if command.payload == SET_TIMER:
            state.schedule(b"a no-op", 1_000, b"")
            state.schedule(b"expiry", 1_000, b"expire")
        elif command.payload == b"expire":
            state.put(b"expired", state.get(b"expired", b"") + b"x")
        return b""

    def query(self, view, request):
        return b""


class RenamedOffers(Offers):
    pass


class RenamedPlain(Plain):
    pass


class Wrapper(Plain):
    def apply(self, state, command):
        return Offers().apply(state, command)


class StoresAnything(Plain):
    def apply(self, state, command):
        state.put(b"last", command.payload)
        return b""


class Describing(Plain):
    def check_state(self, view, description):
        return b"format 1"


def apply(applier: Applier, submission: object, time_ms: int = 1) -> list:
    value = encode_value(Batch(time_ms, [msgspec.msgpack.encode(submission)]))
    return applier.apply(applier.applied_through + 1, value)


def state_of(machine: type, *, has_timer: bool = True, is_named: bool = True, is_listed: bool = True):
    """Return a state of ``machine``. Without ``is_named`` it lacks the class's name, like that of release 0.5."""
    applier = Applier(machine(), store := MemoryStateStore(), process="old" if is_named else "")
    apply(applier, FoundCluster(NEWEST_CLUSTER_VERSION if is_named else COMMAND_LISTS, 1))
    session = apply(applier, OpenSession(KEY))[-1][1].session
    if has_timer:
        apply(applier, Commands(session, 1, 1, [SET_TIMER], KEY))
    if is_listed and not is_named and applier.is_service:
        versions = msgspec.structs.replace(applier.versions, commands=((1, ("open",)),))
        store.put_record(VERSIONS_KEY, msgspec.msgpack.encode(versions))
    assert applier.begin_flush()
    applier.flush()
    applier.end_flush()
    return store


def rows_after_timers(machine: type, store: MemoryStateStore) -> list:
    apply(Applier(machine(), store, process="new"), Tick(), 5_000)
    return list(store.scan(b"", None))


OTHER_KINDS = [(Offers, Shop), (Offers, Plain), (Offers, StoresAnything), (Offers, Describing), (Plain, Offers)]


@pytest.mark.parametrize("is_named", [True, False])
@pytest.mark.parametrize(("old", "new"), OTHER_KINDS)
def test_a_class_that_cannot_run_the_timers_is_refused_and_changes_nothing(
    old: type, new: type, is_named: bool
) -> None:
    store = state_of(old, is_named=is_named)
    with pytest.raises(SchemaChanged):
        Applier(new(), store, process="new")
    assert rows_after_timers(old, store) == rows_after_timers(old, state_of(old)) != []


@pytest.mark.parametrize("is_named", [True, False])
@pytest.mark.parametrize(
    ("old", "new"), [(Offers, RenamedOffers), (Plain, RenamedPlain), (Offers, Wrapper), (Wrapper, Offers)]
)
def test_a_renamed_or_wrapped_class_runs_each_timer_once(old: type, new: type, is_named: bool) -> None:
    assert rows_after_timers(new, state_of(old, is_named=is_named)) == rows_after_timers(old, state_of(old)) != []


@pytest.mark.parametrize(("old", "new"), OTHER_KINDS)
def test_any_class_may_replace_one_without_timers(old: type, new: type) -> None:
    Applier(new(), state_of(old, has_timer=False), process="new")


def test_a_class_that_has_replaced_a_service_under_release_0_5_still_starts() -> None:
    Applier(Plain(), state_of(Offers, is_named=False, is_listed=False), process="new")


def test_a_service_refuses_the_description_of_a_plain_state_machine() -> None:
    with pytest.raises(SchemaChanged):
        Applier(Offers(), state_of(Describing, has_timer=False), process="new")


class Base(replog.StateMachine):
    apply = Plain.apply
    query = Plain.query


class Logged(replog.StateMachine):
    def __init__(self) -> None:
        self.inner = Plain()
        self.inner.outer = self

    def apply(self, state, command):
        return self.inner.apply(state, command)

    query = Plain.query


class PlainV2(Plain, version=2, min_version=1):
    pass


@pytest.fixture
def define(monkeypatch):
    """Return a function that defines a subclass of ``Base`` in a module of its own."""

    def define(path: str, *aliases: str) -> type:
        module_name, name = path.split(":")
        module = ModuleType(module_name)
        cls = type(name, (Base,), {"__module__": module_name})
        vars(module).update(dict.fromkeys((name, *aliases), cls))
        monkeypatch.setitem(sys.modules, module_name, module)
        return cls

    return define


def start(machine: type, store: MemoryStateStore) -> None:
    Applier(machine(), store, process="new")


@pytest.mark.parametrize("is_from_release_0_12", [False, True])
@pytest.mark.parametrize("other", ["app:Counter", "other:Counter"])
def test_another_plain_class_is_refused_each_time_although_it_shares_a_base(define, other, is_from_release_0_12):
    store = state_of(right := define("app:Reminders", "Machine"))
    if is_from_release_0_12:
        store.put_record(b"machine names", None)
    for wrong in [define(other, "Machine"), Base, Shop] * 2:
        with pytest.raises(SchemaChanged, match=f"`Reminders = {wrong.__name__}`"):
            start(wrong, store)
    assert rows_after_timers(right, store) == [(b"expired", b"x")]


def test_another_plain_class_starts_if_no_timer_is_pending() -> None:
    start(Shop, state_of(Plain, has_timer=False))


def test_a_class_may_be_moved_renamed_with_an_alias_and_rolled_back(define) -> None:
    store = state_of(define("script:Reminders"))
    start(define("app:Reminders"), store)
    start(define("app:Notes", "Reminders"), store)
    start(define("app:Notes"), store)
    moved = define("notes:Memos")
    sys.modules["app"].Notes = moved
    start(moved, store)
    assert rows_after_timers(define("app:Reminders"), store) == [(b"expired", b"x")]


@pytest.mark.parametrize(
    "classes",
    [(Plain, RenamedPlain, Plain), (Plain, PlainV2, Plain), (Plain, Logged, Plain), (Logged, Plain, Logged)],
)
def test_a_subclass_or_a_wrapper_may_come_and_go(classes: tuple[type, ...]) -> None:
    store = state_of(classes[0])
    start(classes[1], store)
    assert rows_after_timers(classes[2], store) == [(b"expired", b"x")]


def test_a_node_that_began_with_a_later_version_may_go_back_to_its_base() -> None:
    assert rows_after_timers(Plain, state_of(PlainV2)) == [(b"expired", b"x")]


def test_the_checksum_that_an_earlier_release_stored_with_the_name_is_ignored() -> None:
    (store := state_of(Plain)).put_record(b"last machine", msgspec.msgpack.encode([False, f"{__name__}:Plain", 7]))
    assert rows_after_timers(Plain, store) == [(b"expired", b"x")]
