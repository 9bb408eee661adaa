"""pydantic validates a call once, before the log. These are the cases that the generated signatures do not have."""

import dataclasses
import json
import typing
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta, tzinfo
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID, uuid4

import attrs
import msgspec
import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, field_validator, model_validator
from pydantic.alias_generators import to_camel

import replog
from replog.recipes import KV
from replog.service.calls.method_lookup import method_of
from replog.service.tools.json import json_form
from replog.service.values.codec_rules import NEEDS_VERSION_12
from replog.service.values.value_codecs import pack, unpack
from replog.testing import Sandbox

from .cluster_versions import finalize, unfinalized
from .test_pydantic_models import echo_service, echoed

T = TypeVar("T")
Marked = Annotated[str, AfterValidator(lambda text: text + "!")]
DIGITS = {"EUR": 2}


def from_json(hint: Any, data: Any) -> Any:
    """Return what a command gets for an argument from the gateway, and check that ``replog call`` sends the same."""
    service = echo_service(hint)
    method, sandbox = method_of(service.echo), Sandbox(service())
    arguments = json_form.encode_arguments(method, {"value": data})
    for name in ("value", "value:"):
        texts = {name: data if name == "value" and type(data) is str else json.dumps(data)}
        is_command, request = unpack(sandbox.query(pack(("?encode", {"method": "echo", "arguments": texts}))))
        call = unpack(request)[:2]  # the list of the optional fields that the caller has named may follow
        assert (is_command, pack(call)) == (True, pack(("echo", arguments)))
    return method.decode_reply(sandbox.submit(pack(("echo", arguments))).reply)


class Payment(BaseModel, frozen=True):
    currency: str
    cents: int = Field(gt=0)

    @field_validator("currency")
    @classmethod
    def known(cls, currency: str) -> str:
        DIGITS[currency]
        return currency


class Batch(BaseModel):
    payments: list[Payment]


class Tags(BaseModel):
    words: list[str] = Field(max_length=2)
    cents: int = Field(1, gt=0)

    @field_validator("words", mode="before")
    @classmethod
    def split(cls, text: str) -> list[str]:
        return text.split()


UNKNOWN = Payment.model_construct(currency="XXX", cents=5)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Payment, UNKNOWN),
        (Payment, {"currency": "XXX", "cents": 5}),
        (Batch, Batch(payments=[UNKNOWN])),
        (Batch, {"payments": [UNKNOWN]}),
        (Payment | Batch | None, UNKNOWN),
        (Tags, Tags(words="a").model_copy(update={"cents": -500})),
        (Tags, {"words": ["a"]}),
    ],
)
def test_any_exception_in_a_validator_refuses_the_call(hint: Any, value: Any) -> None:
    with pytest.raises(ValueError, match=r"is invalid: (the validator (known|split) raised|Input should be greater)"):
        echoed(hint, value)


def test_an_instance_whose_wrap_or_plain_validator_parses_text_is_accepted() -> None:
    def checked(text: Any, handler: Any) -> Any:
        return None.missing if (words := handler(text)) == ["bad"] else words

    class Words(BaseModel):
        plain: Annotated[list[str], pydantic.PlainValidator(lambda text: text.split())] = []
        wrapped: Annotated[list[str], Field(max_length=2), pydantic.WrapValidator(lambda text, up: up(text.split()))]
        after: Annotated[list[str], pydantic.WrapValidator(checked)] = []

    words = Words(plain="a b", wrapped="c d")
    assert echoed(Words, words) == words
    for update in ({"wrapped": ["a", "b", "c"]}, {"after": ["bad"]}):
        with pytest.raises(ValueError, match="is invalid"):
            echoed(Words, words.model_copy(update=update))


class Counted(BaseModel):
    kind: Literal["counted"] = "counted"
    runs: list[int] = []

    @model_validator(mode="after")
    def count(self) -> "Counted":
        self.runs.append(1)
        return self


class Other(BaseModel):
    kind: Literal["other"] = "other"


class Twin(BaseModel):
    runs: list[int] = []


class Holder(BaseModel):
    item: Counted | Other


def test_an_instance_is_sent_unchanged_and_raw_input_is_validated_once() -> None:
    instance = Counted()
    assert echoed(Counted, instance).runs == instance.runs == [1]
    assert echoed(Counted, {}).runs == from_json(Counted, {}).runs == [1]
    assert from_json(Twin | Counted, {"$type": "Counted"}).runs == [1]
    assert from_json(Holder, {"item": {"$type": "Counted", "kind": "counted"}}).item.runs == [1]


def test_json_keeps_the_member_of_a_union_that_it_names() -> None:
    assert type(from_json(Counted | Twin, {"$type": "Twin", "runs": []})) is Twin


class Person(BaseModel):
    first: str
    last: str

    @model_validator(mode="before")
    @classmethod
    def split(cls, data: Any) -> Any:
        name = data if isinstance(data, str) else data.get("name")
        return dict(zip(("first", "last"), name.split(), strict=True)) if name else data


def test_json_that_does_not_fit_its_type_reaches_a_before_validator() -> None:
    assert from_json(Tags, {"words": "a b"}).words == ["a", "b"]
    assert from_json(Person, {"name": "Ann Lee"}) == from_json(Person, "Ann Lee") == Person(first="Ann", last="Lee")
    with pytest.raises(json_form.JsonError, match=r"value\.cents must be an integer"):
        from_json(Tags, {"words": "a", "cents": "5"})


@dataclasses.dataclass(frozen=True)
class Plain:
    text: Marked
    count: int = Field(5, gt=0)


@attrs.frozen
class WithAttrs:
    text: Marked
    count: Annotated[int, msgspec.Meta(gt=0)] = 5


class Struct(msgspec.Struct, frozen=True):
    text: Marked
    count: pydantic.PositiveInt = 5


class Pair(NamedTuple):
    text: Marked
    count: int = Field(5, gt=0)


@pydantic.with_config(ConfigDict(str_to_lower=True))
@dataclasses.dataclass(frozen=True)
class Configured:
    text: str
    count: int = Field(5, gt=0)

    @field_validator("text")
    @classmethod
    def mark(cls, text: str) -> str:
        return text + "!"


@pytest.mark.parametrize("cls", [Plain, WithAttrs, Struct, Pair, Configured])
def test_a_record_that_does_not_validate_itself_is_raw_input(cls: Any) -> None:
    assert echoed(cls, cls("a")) == from_json(cls, {"text": "a"}) == cls("a!", 5)
    assert from_json(frozenset[cls], [{"text": "a"}]) == {cls("a!", 5)}
    with pytest.raises(ValueError, match=r"value\[0\]\.count"):
        echoed(list[cls], [cls("a", -1)])
    with pytest.raises(json_form.JsonError, match=r"value\.count"):
        from_json(cls, {"text": "a", "count": -1})


class Options(typing.TypedDict):
    text: Marked


@dataclasses.dataclass(frozen=True)
class Node(Generic[T]):
    value: T
    children: "tuple[Node[T], ...]" = ()


class Strict(BaseModel, strict=True):
    id: UUID
    plain: Plain


@dataclasses.dataclass(frozen=True)
class Amount:
    unit_count: int = 1


class Camel(BaseModel, alias_generator=to_camel):
    line_amount: Amount


@pydantic.dataclasses.dataclass(config=ConfigDict(strict=True))
class StrictDataclass:
    when: datetime


@pytest.mark.slow
def test_pydantic_gets_the_types_that_it_does_not_support_by_itself() -> None:
    assert echoed(Options, {"text": "a"}) == {"text": "a!"}
    assert echoed(Node[Marked], Node("a", (Node("b"),))) == Node("a!", (Node("b!"),))
    assert echoed(Iterable[Marked], {"b", "a"}) == echoed(Iterable[Marked], iter("ab")) == ["a!", "b!"]
    assert str(echoed(tuple[Marked, tzinfo], ("a", UTC))[1]) == "UTC"
    assert from_json(Strict, {"id": str(UUID(int=1)), "plain": {"text": "a"}}).plain == Plain("a!", 5)
    assert from_json(pydantic.InstanceOf[Twin], {}) == from_json(pydantic.SkipValidation[Twin], {}) == Twin()
    assert from_json(Camel, {"line_amount": {"unit_count": 7}}).line_amount == Amount(7)
    assert from_json(StrictDataclass, {"when": "2030-01-01T00:00"}).when == datetime(2030, 1, 1)


class Stock(replog.Service):
    taken = replog.Table[int, str]()
    names = KV[Marked]()

    @replog.command
    def take(self, count: int = Field(5, gt=0), /, *notes: Marked, **labels: Marked) -> str:
        self.taken[len(self.taken)] = f"{type(count).__name__} {count if type(count) is int else ''} {notes} {labels}"
        return self.taken[len(self.taken) - 1]

    @replog.command
    def take_inside(self) -> str:
        self.after(timedelta(0), self.take)
        return self.take()

    @replog.command
    def purge(self, is_sure: bool = Field(), key: UUID = Field(default_factory=uuid4)) -> int:  # noqa: B008
        return key.version or 0

    @replog.command
    def purge_inside(self) -> int:
        return self.purge(True)


def test_a_field_supplies_the_default_for_callers_timers_and_direct_calls() -> None:
    stock = Sandbox(Stock())
    assert stock.call(Stock.take, 1, "a", b="c") == "int 1 ('a!',) {'b': 'c!'}"
    assert stock.call(Stock.take) == stock.call(Stock.take_inside) == "int 5 () {}"
    stock.advance(timedelta(0))
    assert stock.rows(Stock.taken)[3] == "int 5 () {}"


def test_a_field_without_a_constant_default_needs_the_caller() -> None:
    stock = Sandbox(Stock())
    assert stock.call(Stock.purge, True) == 4
    assert json_form.Schemas().of_arguments(method_of(Stock.purge))["required"] == ["is_sure"]
    with pytest.raises(TypeError, match="is_sure"):
        stock.call(Stock.purge)
    with pytest.raises(replog.CommandFailed, match="is_sure"):
        stock.submit(pack(("purge", {})))
    with pytest.raises(replog.CommandFailed, match="default factory"):
        stock.call(Stock.purge_inside)


def test_replicas_keep_their_results_until_cluster_version_12() -> None:
    stock = unfinalized(Stock(), 11)
    assert stock.call(Stock.take).startswith("int 5")
    assert stock.call(Stock.take_inside).startswith("FieldInfo")


def test_the_type_argument_of_a_part_is_validated() -> None:
    stock = Sandbox(Stock())
    stock.call(Stock.names.put, "key", "a")
    assert stock.call(Stock.names.get, "key") == "a!"


def test_the_earlier_form_of_a_method_validates_the_earlier_type() -> None:
    class App(replog.Service, version=2):
        names = KV[int]()
        names.migrate(to=2, old=Marked, up=len, down=lambda length: "a" * length)

    assert method_of(App.names.put).earlier.encode_arguments({"key": "k", "value": "a"})["value"] == "a!"


def _seats(calls: list[str]) -> Any:
    @pydantic.dataclasses.dataclass(frozen=True, config=ConfigDict(alias_generator=to_camel))
    class Hold:
        seat: str
        extras: frozenset[str] = frozenset()
        price: Decimal = Field(Decimal(1), gt=0)
        row: str = dataclasses.field(init=False, default="")

        def __post_init__(self) -> None:
            object.__setattr__(self, "row", self.seat[0])

        @field_validator("seat")
        @classmethod
        def note(cls, seat: str) -> str:
            calls.append(seat)
            return seat

    class Seats(replog.Service):
        holds = replog.Table[str, Hold]()

        @replog.command
        def hold(self, hold: Hold) -> None:
            self.holds[hold.seat] = hold

        @replog.command
        def show(self, seat: str) -> str:
            hold = self.holds[seat]
            return f"{hold.row} {hold.price} {''.join(hold.extras)}"

    return Seats, Hold


@pytest.mark.parametrize("fields", [{"unitCount": 7}, {"note": "a"}], ids=["alias", "validator"])
def test_an_older_callers_call_that_version_11_would_change_runs_from_version_12_on(fields: dict[str, Any]) -> None:
    @pydantic.dataclasses.dataclass(frozen=True, config=ConfigDict(alias_generator=to_camel))
    class Line:
        unit_count: int = 1
        note: Annotated[str, pydantic.AfterValidator(lambda note: note + "!")] = ""

    class Orders(replog.Service):
        @replog.command
        def show(self, lines: list[Line]) -> str:
            return f"{lines[0].unit_count} {lines[0].note}"

    orders, line = unfinalized(Orders(), 11), Line(**fields)
    assert orders.call(Orders.show, [Line()]) == "1 "
    method = method_of(Orders.show)
    name, arguments, *rest = unpack(method.encode_call(([line],), {}))
    marked = pack((name, arguments | {NEEDS_VERSION_12: None}, *rest))
    with pytest.raises(replog.CommandFailed, match="upgrade finalize"):
        orders.submit(marked)
    finalize(orders, 12)
    assert method.decode_reply(orders.submit(marked).reply) == f"{line.unit_count} {line.note}"


def test_a_pydantic_dataclass_is_decoded_without_validators_from_cluster_version_12_on() -> None:
    service, hold = _seats(calls := [])
    seats = unfinalized(service(), 11)
    seats.call(service.hold, hold("A1", frozenset("hgfedcba")))
    calls.clear()
    seats.call(service.show, "A1")
    assert calls == ["A1"]
    finalize(seats, 12)
    request = method_of(service.hold).encode_call((hold("B2"),), {})
    calls.clear()
    seats.submit(request)
    assert seats.call(service.show, "A1") == "A 1 abcdefgh"
    assert calls == []


def test_an_unstored_field_that_a_validator_computes_survives_decoding() -> None:
    @pydantic.dataclasses.dataclass
    class Word:
        text: str
        size: int = dataclasses.field(init=False, default=0)

        @model_validator(mode="after")
        def measure(self) -> "Word":
            self.size = len(self.text)
            return self

    assert echoed(Word, Word("abc")).size == 3


def test_a_validator_that_computes_an_unstored_field_may_wrap_or_take_the_info() -> None:
    @pydantic.dataclasses.dataclass
    class Word:
        text: str
        size: int = dataclasses.field(init=False, default=0)
        initial: str = dataclasses.field(init=False, default="")

        @model_validator(mode="after")
        def measure(self, info: pydantic.ValidationInfo) -> "Word":
            self.size = len(self.text) * (info.context or 1)
            return self

        @model_validator(mode="wrap")
        @classmethod
        def abbreviate(cls, data: Any, handler: Any) -> Any:
            word = handler(data)
            word.initial = word.text[0]
            return word

    assert vars(echoed(Word, Word("abc"))) == {"text": "abc", "size": 3, "initial": "a"}


def test_an_instance_is_checked_although_pydantic_looks_only_at_its_class() -> None:
    with pytest.raises(ValueError, match="the validator known raised"):
        echoed(list[pydantic.InstanceOf[Payment] | None], [UNKNOWN])


def test_skipping_a_parser_skips_no_other_before_validator() -> None:
    class Priced(Tags):
        currency: Annotated[str, pydantic.BeforeValidator(lambda code: DIGITS[code] and code)] = "EUR"

    valid = Priced(words="a", currency="EUR")
    assert echoed(Priced, valid) == valid
    with pytest.raises(ValueError, match="KeyError"):
        echoed(Priced, valid.model_copy(update={"currency": "XXX"}))


def _with_context(value: Any, info: pydantic.ValidationInfo) -> Any:
    if info.context is None:
        raise ValueError("a context is required")
    return value


def _allowed(value: Any, info: pydantic.ValidationInfo) -> Any:
    assert info.context["is_allowed"]
    return value


@pytest.mark.slow
@pytest.mark.parametrize(
    "validator",
    [
        AfterValidator(_allowed),
        AfterValidator(lambda value, info: info.context.get("is_allowed") and value),
        AfterValidator(lambda value, info: (info.context or {})["is_allowed"] and value),
        AfterValidator(_with_context),
        pydantic.BeforeValidator(_allowed),
        pydantic.PlainValidator(_allowed),
        pydantic.WrapValidator(lambda value, handler, info: handler(_allowed(value, info))),
        pydantic.WrapValidator(lambda value, handler, info: _allowed(handler(value), info)),
    ],
)
def test_only_the_validators_that_need_the_context_are_skipped_for_an_instance(validator: Any) -> None:
    @pydantic.dataclasses.dataclass(frozen=True, slots=True)
    class Note:
        text: Annotated[str, validator]

        def __post_init__(self) -> None:
            assert self.text

    class Transfer(Payment, alias_generator=to_camel, revalidate_instances="always"):
        type: Annotated[str, validator]
        metadata: Annotated[Note, AfterValidator(_allowed)]
        sub_transfers: "tuple[Transfer, ...]" = ()

        def model_post_init(self, context: Any) -> None:
            assert (context or {})["is_allowed"]

        @model_validator(mode="after")
        def allowed(self, info: pydantic.ValidationInfo) -> Any:
            assert isinstance(self, Payment)
            assert self.cents != 13
            return _allowed(self, info)

    raw = {"currency": "EUR", "cents": 5, "type": "a", "metadata": {"text": "b"}}
    valid = Transfer.model_validate({**raw, "subTransfers": [raw]}, context={"is_allowed": True})
    assert echoed(Transfer, valid) == valid
    invalid = [valid.model_copy(update=update) for update in ({"cents": -1}, {"cents": 13}, {"currency": "XXX"})]
    for value in (raw, *invalid, valid.model_copy(update={"sub_transfers": (invalid[0],)})):
        with pytest.raises(ValueError, match="is invalid"):
            echoed(Transfer, value)


def test_an_instance_need_not_have_the_keys_of_its_raw_input() -> None:
    class Parsed(Payment):
        @model_validator(mode="before")
        @classmethod
        def parse(cls, data: Any) -> Any:
            return dict(zip(("cents", "currency"), data.pop("price").split(), strict=True))

    valid = Parsed(price="5 EUR")
    assert echoed(Parsed, valid) == valid
    with pytest.raises(ValueError, match="greater than 0"):
        echoed(Parsed, valid.model_copy(update={"cents": 0}))


Split = Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split())]


def test_a_parser_is_skipped_in_every_kind_of_class() -> None:
    @pydantic.dataclasses.dataclass(config=ConfigDict(strict=True))
    class Exact:
        words: Split

    class Deferred(BaseModel, defer_build=True, strict=True):
        words: Split = Field(validation_alias=pydantic.AliasPath("texts", 0))
        item: Counted | Other = Field(discriminator="kind")

    class Positional(Tags):
        def __init__(self, text: str) -> None:
            super().__init__(words=text)

    class Root(pydantic.RootModel[Split]):
        pass

    for value in (Exact("a b"), Deferred(texts=["a b"], item=Other()), Positional("a b"), Root("a b")):
        assert echoed(type(value), value) == value


def test_names_replace_aliases_in_parameters_and_behind_a_wrap_validator() -> None:
    class Wrapped(Camel, defer_build=True):
        @model_validator(mode="wrap")
        @classmethod
        def unchanged(cls, data: Any, handler: Any) -> Any:
            return handler(data)

    assert echoed(Annotated[int, Field(alias="other", gt=0)], 5) == 5
    assert from_json(Wrapped, {"line_amount": {"unit_count": 7}}).line_amount == Amount(7)


def test_code_that_could_read_the_context_and_does_not_is_never_skipped() -> None:
    class Price(BaseModel):
        currency: str
        cents: Annotated[int | None, AfterValidator(lambda cents, info: DIGITS[info.data["currency"]] and cents)]

        def model_post_init(self, context: Any) -> None:
            abs(self.cents)

    for update in ({"currency": "XXX"}, {"cents": None}):
        with pytest.raises(ValueError, match="is invalid"):
            echoed(Price, Price(currency="EUR", cents=5).model_copy(update=update))


@pytest.mark.parametrize("dataclass", [dataclasses.dataclass, pydantic.dataclasses.dataclass])
def test_a_dataclass_that_was_validated_with_a_context_is_accepted(dataclass: Any) -> None:
    @dataclass
    class Seat:
        number: pydantic.PositiveInt
        checked = pydantic.field_validator("number")(_with_context)

    seat = pydantic.TypeAdapter(Seat).validate_python({"number": 1}, context={})
    assert echoed(Seat, seat) == seat
    seat.number = 0
    for value in (seat, {"number": 1}):
        with pytest.raises(ValueError, match="number"):
            echoed(Seat, value)


def test_a_check_in_a_constructor_is_not_skipped() -> None:
    class Seat(BaseModel):
        number: int

        def __init__(self, **fields: Any) -> None:
            super().__init__(**fields)
            assert self.number

    with pytest.raises(ValueError, match="is invalid"):
        echoed(Seat, Seat.model_construct(number=0))


def test_a_validator_computes_a_field_of_a_dataclass_with_slots() -> None:
    """pydantic replaces such a class, and the validator stays bound to the original."""

    @pydantic.dataclasses.dataclass(frozen=True, slots=True)
    class Doubled:
        single: int
        double: int = dataclasses.field(init=False, default=0)

        @model_validator(mode="wrap")
        @classmethod
        def compute(cls, value: Any, handler: Any) -> Any:
            record = handler(value)
            object.__setattr__(record, "double", 2 * record.single)
            return record

    assert echoed(Doubled, Doubled(3)).double == 6
