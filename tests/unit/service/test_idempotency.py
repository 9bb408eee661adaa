"""A command with an idempotency key runs once, and its repeats get the first result or rejection."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Annotated, Any

import attrs
import msgspec
import pydantic
import pytest

import replog
from replog.apply import idempotency_table
from replog.apply.applier import Applier
from replog.apply.deploys.versions import CLUSTER_VERSION_10, CLUSTER_VERSION_11
from replog.apply.idempotency_table import CONFLICT_REPLY, encode_keyed
from replog.apply.limits import FAILURE_BYTES_MAX, IDEMPOTENCY_EXPIRIES_PER_SLOT_MAX
from replog.apply.metadata import begin_new_timeline
from replog.apply.submission_format import ActivateCluster, Commands
from replog.client.pending_submits import Receipt
from replog.client.typed_calls import BlockingCalls
from replog.service.values.time_zones import TimeZone
from replog.service.values.value_codecs import pack
from replog.storage.state.memory_store import MemoryStateStore
from replog.testing import Sandbox

from .cluster_versions import finalize, unfinalized
from .test_rejections import KEY, ORDER, OTHERS, PUT, SESSION, Node, Shop, raising, request

DAY, MILLISECOND = timedelta(days=1), timedelta(milliseconds=1)
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


class Overdrawn(replog.Rejected):
    def __init__(self, balance: int) -> None:
        super().__init__("overdrawn")
        self.balance = balance


@attrs.frozen
class Line:
    price: Decimal
    at: datetime = NOON


@attrs.frozen
class Refund:
    price: Decimal


class Bank(replog.Service):
    totals = replog.Table[str, int]()

    @replog.command
    def add(self, cents: int, note: str = "") -> int:
        balance = self.totals["balance"] = self.balance() + cents
        if balance < 0:
            raise Overdrawn(balance)
        return balance

    @replog.command
    def add_again(self, cents: int) -> int:
        return self.add(cents)

    @replog.command
    def share(self, cents: int) -> int:
        return self.add(cents // self.balance())

    @replog.command
    def add_later(self, cents: int) -> None:
        self.after(timedelta(seconds=1), self.add, cents)

    @replog.command
    def report(self, size: int) -> bytes:
        self.add(1)
        return bytes(size)

    @replog.command
    def book(
        self, lines: dict[str, Line | Refund], rate: float = 1, tags: frozenset[str] = frozenset(), extra: Any = None
    ) -> int:
        return self.add(1)

    @replog.query
    def balance(self) -> int:
        return self.totals.get("balance", 0)


def keyed(sandbox: BlockingCalls, key: str = "k") -> Callable[..., Any]:
    return sandbox.with_options(idempotency_key=key).call


def records(sandbox: Sandbox) -> int:
    return len(list(sandbox._store.scan_records(b"idempotency/"))) - 1  # the totals stay


@pytest.fixture
def bank() -> Sandbox:
    return Sandbox(Bank())


def test_a_repeat_gets_the_first_result_also_after_a_restart(bank: Sandbox) -> None:
    assert [keyed(bank)(Bank.add, 5), bank.call(Bank.add, 5), keyed(bank)(Bank.add, 5)] == [5, 10, 5]
    bank.restart()
    assert [keyed(bank)(Bank.add, 5), keyed(bank, "other")(Bank.add, 5), keyed(bank)(Bank.balance)] == [5, 15, 15]


def test_a_repeat_sets_no_timer(bank: Sandbox) -> None:
    for _ in range(2):
        keyed(bank)(Bank.add_later, 5)
        bank.advance(timedelta(seconds=2))
    assert bank.call(Bank.balance) == 5


def test_a_repeat_gets_the_first_rejection(bank: Sandbox) -> None:
    for _ in range(2):
        with pytest.raises(Overdrawn) as caught:
            keyed(bank)(Bank.add, -5)
        assert caught.value.balance == -5
        bank.call(Bank.add, 10)
    assert bank.call(Bank.balance) == 20


def test_a_failure_does_not_use_the_key(bank: Sandbox) -> None:
    with pytest.raises(replog.CommandFailed, match="ZeroDivisionError"):
        keyed(bank)(Bank.share, 10)
    bank.call(Bank.add, 2)
    assert [keyed(bank)(Bank.share, 10), keyed(bank)(Bank.share, 10)] == [7, 7]


def test_a_reply_that_is_too_large_does_not_use_the_key(bank: Sandbox) -> None:
    with pytest.raises(replog.CommandFailed, match="a reply has at most"):
        keyed(bank)(Bank.report, 9 * 2**20)
    assert [bank.call(Bank.add, 1), keyed(bank)(Bank.add, 1)] == [1, 2]


@pytest.mark.parametrize("call", [(Bank.add, 6), (Bank.add, 5, "note"), (Bank.add_again, 5)])
def test_another_call_with_the_key_is_refused(bank: Sandbox, call: tuple[Any, ...]) -> None:
    keyed(bank)(Bank.add, 5)
    with pytest.raises(replog.IdempotencyConflict):
        keyed(bank)(*call)
    assert [bank.call(Bank.balance), keyed(bank)(Bank.add, 5)] == [5, 5]


def test_equal_arguments_match_however_they_are_spelled(bank: Sandbox) -> None:
    early, local = NOON - DAY, (NOON - DAY).astimezone(timezone(timedelta(hours=2)))
    lines = {"a": Line(Decimal("2.5"), early), "b": Refund(Decimal(1))}
    respelled = {"b": Refund(Decimal("1.00")), "a": Line(Decimal("2.50"), local)}
    assert keyed(bank)(Bank.book, lines, extra=[Decimal(3)]) == 1
    assert keyed(bank)(Bank.book, extra=[Decimal("3.0")], tags=frozenset(), rate=1.0, lines=respelled) == 1
    for other in ({**lines, "b": Line(Decimal(1))}, {**lines, "a": Line(Decimal("2.5"))}, {"a": lines["a"]}):
        with pytest.raises(replog.IdempotencyConflict):
            keyed(bank)(Bank.book, other, extra=[Decimal(3)])


def test_requests_from_other_encoders_match(bank: Sandbox) -> None:
    def reply(scope: str = "", **arguments: object) -> bytes:
        return bank.submit(encode_keyed(pack(("book", {"lines": [], **arguments})), "k", scope)).reply

    assert reply(rate=2, tags=["b", "a", "b"]) == reply(tags=["a", "b"], rate=2.0) == pack((0, 1))
    assert reply(tags=["a"], rate=2.0) == reply(rate="invalid") == CONFLICT_REPLY
    assert reply(scope="other") == pack((0, 2))


def test_the_stored_hashes_never_change(bank: Sandbox) -> None:
    keyed(bank)(Bank.book, {"a": Line(Decimal("2.50"), NOON - DAY)}, 2, frozenset("xy"), {"n": 1.5})
    record = idempotency_table._read(bank._store, 0)
    assert (record.key.hex(), record.fingerprint.hex()) == (
        "eebab98fa82a94e29492f738d940522f",
        "95c4107501fd0af85eba2f9960c1ca7f618df6a4626f6f6b84a56578747261c408343e026e805fb244a56c696e6573c408"
        "ddf0480c70ae45a5a472617465c408245ab2d6a8408571a474616773c4083cbabd10e9779bad0201",
    )


class Extended(Bank, version=2, previous=Bank):
    @replog.command
    def add(self, cents: int, note: str = "", currency: str = "EUR") -> int:
        return super().add(cents)


class Replaced(replog.Service, version=2, previous=Bank):
    totals = replog.Table[str, int]()

    @replog.command
    def add(self, cents: Decimal) -> str:
        return "ran again"


def test_a_repeat_after_an_upgrade_gets_the_first_result(bank: Sandbox) -> None:
    keyed(bank)(Bank.add, 5)
    bank.upgrade(Extended())
    assert [keyed(bank)(Bank.add, 5), keyed(bank)(Extended.add, 5, currency="EUR"), bank.call(Bank.balance)] == [5] * 3
    with pytest.raises(replog.IdempotencyConflict):
        keyed(bank)(Extended.add, 5, currency="USD")


def test_an_exact_repeat_needs_no_method(bank: Sandbox) -> None:
    assert [keyed(bank)(Bank.add, 5), keyed(bank, "removed")(Bank.add_again, 5)] == [5, 10]
    bank.upgrade(Replaced())
    assert [keyed(bank)(Bank.add, 5), keyed(bank, "removed")(Bank.add_again, 5)] == [5, 10]


class InEuros(replog.Service, version=2, previous=Bank):
    totals = replog.Table[str, int]()

    @replog.command
    def add(self, cents: int, note: str = "") -> float:
        return cents / 100


def test_a_repeat_with_other_types_does_not_misread_the_first_result(bank: Sandbox) -> None:
    keyed(bank, "old")(Bank.add, 5)
    bank.upgrade(InEuros())
    keyed(bank, "new")(InEuros.add, 5)
    for key, method in (("old", InEuros.add), ("new", Bank.add)):
        with pytest.raises(replog.IdempotencyConflict, match="already been applied"):
            keyed(bank, key)(method, 5)


def test_a_repeat_with_other_types_gets_the_first_rejection(bank: Sandbox) -> None:
    with pytest.raises(Overdrawn):
        keyed(bank)(Bank.add, -5)
    bank.upgrade(InEuros())
    with pytest.raises(Overdrawn):
        keyed(bank)(InEuros.add, -5)


def test_a_repeat_may_leave_out_a_default_but_no_other_argument(bank: Sandbox) -> None:
    assert [keyed(bank, "a")(Bank.add, 5, ""), keyed(bank, "b")(Bank.add, 5, "note")] == [5, 10]
    assert keyed(bank, "a")(Bank.add, 5) == 5
    with pytest.raises(replog.IdempotencyConflict):
        keyed(bank, "b")(Bank.add, 5)


def test_a_models_field_that_was_set_to_its_default_makes_another_call() -> None:
    class Patch(pydantic.BaseModel):
        note: str | None = None
        price: Decimal = Decimal(0)

    class Notes(replog.Service):
        @replog.command
        def update(self, patch: Patch) -> list[str]:
            return list(patch.model_fields_set)

    once = keyed(Sandbox(Notes()))
    assert [once(Notes.update, Patch(price=Decimal(text))) for text in ("2.5", "2.50")] == [["price"]] * 2
    with pytest.raises(replog.IdempotencyConflict):
        once(Notes.update, Patch(price=Decimal("2.5"), note=None))


def test_a_restored_state_has_its_keys(bank: Sandbox) -> None:
    keyed(bank)(Bank.add, 5)
    bank.restart()
    begin_new_timeline(bank._store, b"c" * 16)
    bank._start(Bank())
    bank.advance(timedelta(hours=2))
    bank._apply()
    bank.advance(timedelta(hours=2))  # ends the session of the backup
    assert keyed(bank)(Bank.add, 5) == bank.call(Bank.balance) == 5


def test_a_key_expires_24_hours_after_its_first_call(bank: Sandbox) -> None:
    keyed(bank)(Bank.add, 5)
    bank.advance(DAY - MILLISECOND)
    assert keyed(bank)(Bank.add, 5) == 5
    bank.advance(MILLISECOND)
    bank.restart()
    bank.call(Bank.add, 0)
    assert records(bank) == 0
    assert keyed(bank)(Bank.add, 6) == 11


@pytest.mark.slow
def test_a_slot_deletes_a_bounded_number_of_keys_and_the_rest_are_free_already(bank: Sandbox) -> None:
    count = 3 * IDEMPOTENCY_EXPIRIES_PER_SLOT_MAX
    for number in range(count):
        keyed(bank, str(number))(Bank.add, 1)
    bank.advance(DAY)
    last = keyed(bank, str(count - 1))
    assert last(Bank.add, 1) == count + 1  # in two slots, of which one opens a session
    assert bank._applier.summary().idempotency_keys == IDEMPOTENCY_EXPIRIES_PER_SLOT_MAX + 1
    assert [last(Bank.add, 1), records(bank), last(Bank.add, 1)] == [count + 1, 2, count + 1]


def test_at_the_limit_of_keys_a_new_one_is_refused(bank: Sandbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency_table, "IDEMPOTENCY_KEYS_MAX", 2)
    assert [keyed(bank, key)(Bank.add, 1) for key in "ab"] == [1, 2]
    for call in ((Bank.add, 1), (Bank.add, -100), (Bank.add_later, 1)):
        with pytest.raises(replog.Overloaded):
            keyed(bank, "c")(*call)
    assert [keyed(bank, key)(Bank.add, 1) for key in "ab"] == [1, 2]
    bank.advance(DAY)
    assert keyed(bank, "c")(Bank.add, 1) == 3


def test_a_result_beyond_the_limit_of_bytes_is_undone(bank: Sandbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency_table, "IDEMPOTENCY_BYTES_MAX", 1000)
    keyed(bank, "a")(Bank.report, 600)
    with pytest.raises(replog.Overloaded):
        keyed(bank, "b")(Bank.report, 600)
    assert [keyed(bank, "c")(Bank.add, 1), keyed(bank, "a")(Bank.report, 600)] == [2, bytes(600)]
    bank.advance(DAY)
    assert keyed(bank, "b")(Bank.report, 600) == bytes(600)


def test_a_view_inherits_and_replaces_the_key(bank: Sandbox) -> None:
    view = bank.with_options(timeout=1).with_options(idempotency_key="k").with_options(timeout=2)
    assert [view.call(Bank.add, 1), view.call_with_slot(Bank.add, 1)[0], keyed(bank)(Bank.add, 1)] == [1, 1, 1]
    assert [keyed(view, "other")(Bank.add, 1), keyed(bank, "other")(Bank.add, 1)] == [2, 2]


@pytest.mark.parametrize(
    ("key", "error"), [("", ValueError), ("k" * 256, ValueError), ("\ud800", ValueError), (1, TypeError)]
)
def test_an_invalid_key_is_refused_at_once(bank: Sandbox, key: Any, error: type[Exception]) -> None:
    with pytest.raises(error, match="idempotency_key"):
        bank.with_options(idempotency_key=key)


# --- replicas ---


@pytest.mark.parametrize("other", ["text", "address", "class and attribute", "long"])
def test_the_content_of_a_rejection_never_splits_the_replicas(other: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node with long rejections has room for one of them, and the replicated limit is reached after three."""
    monkeypatch.setattr(idempotency_table, "KEPT_UNCOUNTED_BYTES_MAX", 2 * FAILURE_BYTES_MAX)
    monkeypatch.setattr(idempotency_table, "IDEMPOTENCY_BYTES_MAX", 3 * FAILURE_BYTES_MAX)
    nodes, calls = (Node(Shop()), Node(raising(OTHERS[other]))), [encode_keyed(ORDER, key, "") for key in "abcd"]
    for node in nodes:
        (first,), (again,) = node.submit(*calls), node.submit(*calls)
        assert again.replies[0] == first.replies[0]
        assert again.failed == ([1, 2] if other == "long" and node is nodes[1] else [])
        assert list(node.store.scan(b"", None)) == []
    assert nodes[0].applier.digest == nodes[1].applier.digest


@attrs.define
class Basket:
    items: list[str]


class Before(replog.Service):
    @replog.command
    def count(self, basket: Basket, note: str) -> int:
        return len(basket.items)


class WithDefault(replog.Service):
    @replog.command
    def count(self, basket: Basket, note: str = "") -> int:
        return len(basket.items)


@attrs.define
class ReorderedBasket:
    """Orders its items as ``list(set(items))`` may on another replica."""

    items: list[str] = attrs.field(converter=lambda items: sorted(items, reverse=True))


class WithConstructor(replog.Service):
    @replog.command
    def count(self, basket: ReorderedBasket, note: str) -> int:
        return len(basket.items)


class BasketModel(pydantic.BaseModel):
    items: list[str]
    coupon: str = ""


class WithModel(replog.Service):
    @replog.command
    def count(self, basket: BasketModel | None, note: Annotated[str, msgspec.Meta(max_length=9)]) -> int:
        return len(basket.items)


@pytest.mark.parametrize("other", [WithDefault, WithConstructor, WithModel])
def test_code_that_gives_the_same_results_records_the_same_key(other: type[Shop]) -> None:
    nodes = Node(Before()), Node(other())
    for node in nodes:
        (replies,) = node.submit(encode_keyed(request(Before.count, Basket(["jam", "tea"]), ""), "k", ""))
        assert replies.replies == [pack((0, 2))]
    assert nodes[0].applier.digest == nodes[1].applier.digest


def test_replicas_compare_at_once_whether_a_keyed_call_was_rejected_or_failed() -> None:
    """Only the rejection uses the key, so a repeat could otherwise run on one replica and not on the other."""
    nodes = Node(Shop()), Node(raising(OTHERS["failure"]))
    for node in nodes:
        node.submit(encode_keyed(ORDER, "k", ""))
    assert nodes[0].applier.digest != nodes[1].applier.digest


def test_the_digest_covers_the_key() -> None:
    nodes = Node(Shop()), Node(Shop())
    for node, key in zip(nodes, "ab", strict=True):
        node.submit(encode_keyed(PUT, key, ""))
    assert nodes[0].applier.digest != nodes[1].applier.digest


def test_the_digest_covers_the_arguments_of_a_rejected_call() -> None:
    class Picky(replog.Service):
        @replog.command
        def put(self, item: str) -> None:
            raise replog.Rejected("no")

    nodes = Node(Picky()), Node(Picky())
    for node, item in zip(nodes, ("tea", "jam"), strict=True):
        node.submit(encode_keyed(request(Picky.put, item), "k", ""))
    assert nodes[0].applier.digest != nodes[1].applier.digest


def test_a_full_disk_counts_a_new_record_and_admits_a_repeat() -> None:
    node, call = Node(Shop()), encode_keyed(ORDER, "k", "")
    assert node.applier.upkeep.estimate_space(Commands(SESSION, 1, 1, [call], KEY)).growth_bytes > 0
    node.submit(call)
    assert node.applier.upkeep.estimate_space(Commands(SESSION, 2, 1, [call], KEY)).growth_bytes == 0


class NodeClient(BlockingCalls):
    def __init__(self, node: Node) -> None:
        self.node, self.queries = node, 0

    def submit(self, payload: bytes, timeout: float | None = None) -> Receipt:
        (replies,) = self.node.submit(payload)
        if replies.failed:
            raise replog.CommandFailed(replies.replies[0].decode())
        return Receipt(replies.replies[0], replies.slot, 0)

    def query(self, request: bytes, timeout: float | None = None) -> bytes:
        self.queries += 1
        return self.node.applier.query(request)

    read = query


def test_below_cluster_version_11_a_keyed_call_does_not_enter_the_log() -> None:
    client = NodeClient(node := Node(Shop(), CLUSTER_VERSION_10))
    with pytest.raises(replog.Refused, match="was not sent"):
        keyed(client)(Shop.put, "tea")
    assert node.applier.applied_through == 1
    node.slot(ActivateCluster(CLUSTER_VERSION_11))
    assert [keyed(client)(Shop.put, "tea"), keyed(client)(Shop.put, "tea"), client.queries] == ["tea", "tea", 2]


def test_a_cluster_that_is_about_to_be_founded_is_not_taken_for_an_old_one() -> None:
    client = NodeClient(Node(Shop()))
    client.query = lambda request, timeout: Applier(Shop(), MemoryStateStore()).query(request)
    assert (keyed(client)(Shop.put, "tea"), client._has_idempotency_keys) == ("tea", False)


def test_below_cluster_version_11_a_keyed_call_in_the_log_fails() -> None:
    node = Node(Shop(), CLUSTER_VERSION_10)
    (replies,) = node.submit(encode_keyed(PUT, "k", ""))
    assert (replies.failed, list(node.store.scan(b"", None))) == ([0], [])


def test_a_plain_state_machine_gets_no_keyed_command() -> None:
    class Echo(replog.StateMachine):
        def apply(self, state: replog.State, command: replog.Command) -> bytes:
            return command.payload

        def query(self, view: replog.StateView, request: bytes) -> bytes:
            return request

    with pytest.raises(replog.Refused, match="need a replog"):
        Sandbox(Echo()).with_options(idempotency_key="k").submit(b"command")


class Meetings(replog.Service):
    zones = replog.Table[int, str]()

    @replog.command
    def book(self, zones: list[tzinfo], hours: Decimal = Decimal(1)) -> int:
        self.zones[len(self.zones)] = str(zones[0])
        return len(self.zones)


def zone(name: str, *transitions_s: int) -> TimeZone:
    count = len(transitions_s) + 1
    return TimeZone(name, transitions_s, [3600] * count, ["CET"] * count, "CET-1")


def test_a_zone_counts_by_its_name_and_a_fixed_offset_by_its_value() -> None:
    meetings = Sandbox(Meetings())
    assert [keyed(meetings)(Meetings.book, [one]) for one in (zone("Berlin"), zone("Berlin", 0))] == [1, 1]
    keyed(meetings, "fixed")(Meetings.book, [timezone(timedelta(hours=1), "office")])
    for key, other in (("k", zone("Paris")), ("fixed", timezone(timedelta(hours=2), "office"))):
        with pytest.raises(replog.IdempotencyConflict):
            keyed(meetings, key)(Meetings.book, [other])


def test_a_zone_counts_by_its_rules_in_a_record_of_cluster_version_11() -> None:
    meetings = unfinalized(Meetings(), 11)
    keyed(meetings)(Meetings.book, [zone("Berlin")])
    with pytest.raises(replog.IdempotencyConflict):
        keyed(meetings)(Meetings.book, [zone("Berlin", 0)])
    finalize(meetings, 12)
    assert keyed(meetings)(Meetings.book, [zone("Berlin")], Decimal("1.0")) == 1
