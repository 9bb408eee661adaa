"""pydantic models are stored like dataclasses, validated by the caller, and never validated when they are read."""

import dataclasses
import enum
import functools
import json
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4

import pytest
from pydantic import (
    AliasChoices,
    AliasPath,
    AwareDatetime,
    Base64Bytes,
    Base64Str,
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    Json,
    PositiveInt,
    PrivateAttr,
    RootModel,
    ValidationInfo,
    computed_field,
    create_model,
    field_validator,
    model_validator,
)
from pydantic.alias_generators import to_camel

import replog
from replog.recipes import Queue
from replog.service.calls.method_lookup import method_of
from replog.service.tools.json import json_form
from replog.service.values.annotations import Resolver
from replog.service.values.value_codecs import pack, unpack
from replog.sim import ServiceWorkload
from replog.testing import Sandbox

T = TypeVar("T")


class Frozen(BaseModel, frozen=True):
    pass


class Color(enum.Enum):
    RED = "r"


class Line(Frozen):
    sku: str = Field(min_length=1)
    quantity: PositiveInt = 1


class Order(Frozen, alias_generator=to_camel):
    customer_name: str
    lines: list[Line] = []
    note: str | None = None

    @field_validator("customer_name")
    @classmethod
    def lower(cls, name: str) -> str:
        return name.lower()

    @model_validator(mode="after")
    def is_small(self) -> "Order":
        assert sum(line.quantity for line in self.lines) < 100, "too many items"
        return self


class Refused(replog.Rejected):
    pass


class Shop(replog.Service):
    orders = replog.Table[int, Order]()
    by_customer = orders.index(lambda order: order.customer_name)
    shipments = Queue[Order]()

    @replog.command
    def place(self, number: int, order: Order) -> Order:
        self.orders[number] = order
        self.shipments.push(order)
        return self.orders[number]

    @replog.command
    def patch(self, changes: Order) -> list[str]:
        return list(changes.model_dump(exclude_unset=True))

    @replog.command
    def set_note(self, number: int, note: Any) -> None:
        self.orders[number] = self.orders[number].model_copy(update={"note": note})

    @replog.command
    def remind(self, order: Order) -> None:
        self.after(timedelta(hours=1), self.place, 9, order)

    @replog.query
    def of(self, customer: str) -> list[Order]:
        return [order for _, order in self.by_customer.find(customer)]

    @replog.query
    def refuse(self, order: Order) -> None:
        raise Refused(order)


ORDER = Order(customerName="Ann", lines=[Line(sku="tea", quantity=2)])


def encode(hint: Any, value: Any) -> bytes:
    return pack(Resolver(globals()).shape(hint, "value").unstructure(value))


def round_trip(hint: Any, value: Any) -> Any:
    return Resolver(globals()).shape(hint, "value").structure(unpack(encode(hint, value)))


def echo_service(hint: Any) -> Any:
    """Return a service whose command ``echo`` returns its argument."""

    def echo(self: object, value: Any) -> Any:
        return value

    echo.__annotations__ = {"value": hint, "return": hint}
    return type(replog.Service)("Echo", (replog.Service,), {"echo": replog.command(echo)})


def echoed(hint: Any, value: Any) -> Any:
    service = echo_service(hint)
    return Sandbox(service()).call(service.echo, value)


def test_a_model_is_an_argument_a_row_a_result_a_job_and_part_of_a_rejection() -> None:
    shop = Sandbox(Shop())
    assert shop.call(Shop.place, 1, ORDER) == ORDER
    assert shop.call(Shop.of, "ann") == [ORDER]
    assert shop.call(Shop.shipments.take).value.model_dump_json() == ORDER.model_dump_json()
    assert Shop.orders.decode_change(Shop.orders._stored_key(1), Shop.orders._encode_row(ORDER, 1)) == (1, ORDER)
    with pytest.raises(Refused) as raised:
        shop.call(Shop.refuse, ORDER)
    assert raised.value.args == (ORDER,)


def test_a_dataclass_becomes_a_model_with_the_same_bytes_and_schema() -> None:
    def release(box: Any, row: Any) -> Any:
        class App(replog.Service):
            rows = replog.Table[int, row | box[int]]()

            @replog.command
            def put(self, key: int, value: row | box[int]) -> None:
                self.rows[key] = value

            @replog.query
            def all(self) -> list[row | box[int]]:
                return list(self.rows.values())

        return App, [row(price=Decimal(1), color=Color.RED), row(price=Decimal(2), tags=["a"], color=None), box(item=1)]

    def with_dataclasses() -> Any:
        @dataclasses.dataclass(frozen=True)
        class Box(Generic[T]):
            item: T

        @dataclasses.dataclass(frozen=True)
        class Row:
            price: Decimal
            tags: list[str] = dataclasses.field(default_factory=list)
            color: Color | None = None

        return release(Box, Row)

    def with_models() -> Any:
        class Box(Frozen, Generic[T]):
            item: T

        class Row(Frozen):
            color: Color | None = None
            tags: list[str] = Field([], max_length=3, serialization_alias="labels")
            price: Annotated[Decimal, Field(gt=0)]

        return release(Box, Row)

    (old, old_rows), (new, new_rows) = with_dataclasses(), with_models()
    before, after = Sandbox(old()), Sandbox(new())
    for key, (old_row, new_row) in enumerate(zip(old_rows, new_rows, strict=True)):
        before.call(old.put, key, old_row)
        after.call(new.put, key, new_row)
    assert before.digest == after.digest
    before.restart(new())
    assert before.call(new.all) == new_rows
    after.restart(old())
    assert after.call(old.all) == old_rows


@pytest.mark.parametrize(
    ("order", "problem"),
    [
        (
            ORDER.model_copy(update={"lines": [Line.model_construct(sku="a", quantity=0)]}),
            r"order\.lines\[0\]\.quantity",
        ),
        (ORDER.model_copy(update={"lines": [Line(sku="a", quantity=100)]}), "too many items"),
        (ORDER.model_copy(update={"lines": [{"sku": "a"}]}), r"order\.lines\[0\] must be Line"),
        (ORDER.model_copy(update={"notes": "typo"}), "extra field notes"),
        (Order.model_construct(), "lacks the field customer_name"),
    ],
)
def test_an_argument_that_skipped_validation_is_refused_before_the_log(order: Order, problem: str) -> None:
    shop = Sandbox(Shop())
    digest = shop.digest
    with pytest.raises((TypeError, ValueError), match=problem):
        shop.call(Shop.place, 1, order)
    assert shop.digest == digest


def test_a_copy_of_the_wrong_type_is_not_stored() -> None:
    shop = Sandbox(Shop())
    shop.call(Shop.place, 1, ORDER)
    with pytest.raises(replog.CommandFailed, match="note must be str"):
        shop.call(Shop.set_note, 1, 5)


@pytest.mark.parametrize("is_recursive", [False, True])
def test_decoding_runs_no_validator_hook_or_default_factory(is_recursive: bool) -> None:
    """A recursive model has a different decoder."""
    calls = []

    class Event(Frozen):
        text: str
        id: UUID = Field(default_factory=lambda: calls.append("factory") or uuid4())
        if is_recursive:
            cause: "Event | None" = None

        @field_validator("text")
        @classmethod
        def shout(cls, text: str) -> str:
            calls.append("validator")
            return text + "!"

        def model_post_init(self, context: Any) -> None:
            calls.append("hook")

    event = Event(text="a")
    calls.clear()
    assert round_trip(Event, event) == event
    assert calls == []
    assert echoed(Event, event).text == "a!"


def test_an_argument_remembers_which_fields_were_set_and_a_timer_does_not() -> None:
    shop, explicit = Sandbox(Shop()), Order(customerName="ann", note=None)
    assert shop.call(Shop.patch, Order(customerName="ann")) == ["customer_name"]
    assert shop.call(Shop.patch, explicit) == ["customer_name", "note"]
    shop.call(Shop.remind, explicit)
    shop.call(Shop.remind, Order(customerName="ann"))
    assert shop._applier.summary().timers_pending == 1


def test_equal_rows_have_one_encoding_outside_a_command_too() -> None:
    row = Resolver(globals()).shape(Order, "value")
    assert row.unstructure(Order(customerName="ann", note=None)) == {"customer_name": "ann"}


def test_a_default_has_one_encoding_in_arguments_and_rows() -> None:
    resolver = Resolver(globals())
    row, argument = (one.shape(Inherited, "value") for one in (resolver, resolver.strict()))
    assert row.fields[-1].default == argument.fields[-1].default == pack({"sku": "a"})


class Swapped(Frozen):
    a: int = Field(alias="b")
    b: str = Field(alias="a")


class Paths(Frozen):
    first: int = Field(validation_alias=AliasPath("numbers", 0), gt=0)
    second: int = Field(0, validation_alias=AliasChoices(AliasPath("numbers", 1), "other"))


class Tree(Frozen, Generic[T]):
    value: T
    children: "tuple[Tree[T], ...]" = ()


class Holder(Frozen, Generic[T]):
    value: T


class Inherited(Holder[int]):
    first: Line = Line(sku="a", quantity=1)


class Early(Frozen):
    late: "Late | None" = None


class Late(Frozen, strict=True, extra="forbid"):
    when: AwareDatetime
    kinds: frozenset[Line] = frozenset()


class Cat(Frozen):
    kind: Literal["cat"] = "cat"


class Dog(Frozen):
    kind: Literal["dog"] = "dog"


class Owner(Frozen):
    pet: Cat | Dog = Field(discriminator="kind")
    self: int = 0
    cls: int = 0


class Parsed(Frozen):
    words: list[str] = Field(max_length=2)
    count: int

    @field_validator("words", mode="before")
    @classmethod
    def split(cls, text: str) -> list[str]:
        return text.split()

    @field_validator("count")
    @classmethod
    def agrees(cls, count: int, info: ValidationInfo) -> int:
        assert "words" not in info.data or count == len(info.data["words"])
        return count

    @computed_field
    @functools.cached_property
    def text(self) -> str:
        return " ".join(self.words)


class Mutable(BaseModel):
    count: int = Field(0, ge=0)


PARSED = Parsed(words="a b", count=2)
assert PARSED.text


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Swapped, Swapped(b=1, a="x")),
        (Paths, Paths(numbers=[1, 2])),
        (Tree[int], Tree[int](value=1, children=(Tree[int](value=2),))),
        (Tree[Line], Tree(value=Line(sku="a"))),
        (Tree, Tree(value="a", children=(Tree(value=1),))),
        (Early, Early(late=Late(when=datetime(2030, 1, 1, tzinfo=UTC), kinds=frozenset({Line(sku="a")})))),
        (Owner, Owner(pet=Dog(), self=1, cls=2)),
        (RootModel[list[int]], RootModel[list[int]]([1, 2])),
        (Parsed, PARSED),
        (Inherited, Inherited(value=1, first=Line(sku="b"))),
        (dict[Line, Mutable], {Line(sku="a"): Mutable(count=1)}),
    ],
    ids=lambda one: getattr(one, "__name__", ""),
)
def test_a_model_comes_back_equal(hint: Any, value: Any) -> None:
    assert echoed(hint, value) == value


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (Paths(numbers=[1]).model_copy(update={"first": 0}), r"value\.first"),
        (Swapped(b=1, a="x").model_copy(update={"a": "x"}), r"value\.a must be int"),
        (PARSED.model_copy(update={"words": ["a", "b", "c"]}), r"value\.words is invalid: List should have at most 2"),
        (Late.model_construct(when=datetime(2030, 1, 1)), r"value\.when"),
        (Tree[PositiveInt].model_construct(value=0), r"value\.value"),
    ],
)
def test_a_violation_is_named_by_the_field(value: Any, problem: str) -> None:
    with pytest.raises((TypeError, ValueError), match=problem):
        echoed(type(value), value)


def test_a_part_can_be_generic_in_a_model() -> None:
    class Forest(replog.Part, Generic[T]):
        trees = replog.Table[int, Tree[T]]()

        @replog.command
        def plant(self, value: T) -> Tree[T]:
            return self.trees.setdefault(1, Tree(value=value))

    class App(replog.Service):
        forest = Forest[Line]()

    assert Sandbox(App()).call(App.forest.plant, Line(sku="a")).value == Line(sku="a")


def test_decoded_models_share_no_default_and_order_their_sets() -> None:
    round_trip(Order, Order(customerName="a")).lines.append(Line(sku="a"))
    assert round_trip(Order, Order(customerName="a")).lines == []

    class Sorter(replog.Service):
        @replog.query
        def skus(self, lines: frozenset[Line]) -> str:
            return "".join(line.sku for line in lines)

    assert Sandbox(Sorter()).call(Sorter.skus, frozenset(Line(sku=sku) for sku in "hgfedcba")) == "abcdefgh"


class Private(Frozen):
    _secret: str = PrivateAttr("")


@pytest.mark.parametrize(
    ("row", "named"),
    [
        (Private, "private attribute _secret"),
        (create_model("Open", __config__=ConfigDict(frozen=True, extra="allow")), "Open has extra='allow'"),
        (
            create_model("Raw", __config__=ConfigDict(frozen=True, use_enum_values=True), c=(list[Color], ...)),
            r"Raw\.c has",
        ),
        (create_model("Link", __base__=Frozen, url=(HttpUrl, ...)), r"Link\.url has the unsupported type"),
        (create_model("Loose", __base__=Frozen, other=("Undefined", ...)), "Undefined"),
        (Mutable, "Mutable, which must be frozen"),
        (BaseModel, "unsupported type"),
    ],
)
def test_a_model_that_cannot_be_stored_is_refused_by_name(row: Any, named: str) -> None:
    with pytest.raises(TypeError, match=named):
        type(replog.Service)("App", (replog.Service,), {"rows": replog.Table[int, row]()})()


@pytest.mark.parametrize("hint", [Json[list[int]], Base64Bytes, list[Base64Str] | None])
def test_a_field_that_decodes_its_input_is_refused_only_in_an_argument(hint: Any) -> None:
    model = create_model("Upload", __base__=Frozen, data=(hint, ...))
    Resolver({}).shape(model, "the row")
    with pytest.raises(TypeError, match=r"Upload\.data has pydantic's"):
        Resolver({}).strict().shape(model, "the parameter")


def test_input_from_json_is_normalized_by_the_validators() -> None:
    method = method_of(echo_service(list[Order]).echo)
    encoded = json_form.encode_arguments(method, {"value": [{"customer_name": "ANN"}]})
    assert encoded == {"value": [{"customer_name": "ann"}]}
    with pytest.raises(json_form.JsonError) as raised:
        json_form.encode_arguments(method, {"value": [{"customer_name": "a", "lines": [{"sku": ""}]}]})
    assert raised.value.pointer == "/value/0/lines/0/sku"


@pytest.mark.parametrize("name", ["order", "order:"], ids=["lenient", "exact"])
def test_the_node_validates_the_arguments_of_the_command_line(name: str) -> None:
    def encoded(order: object) -> Any:
        arguments = {"number": "1", name: json.dumps(order)}
        return unpack(shop.query(pack(("?encode", {"method": "place", "arguments": arguments}))))

    shop = Sandbox(Shop())
    shop.submit(encoded({"customer_name": "ANN", "lines": [{"sku": "tea", "quantity": 2}]})[1])
    assert shop.call(Shop.of, "ann") == [ORDER]
    assert "order.lines[0].quantity" in encoded({"customer_name": "a", "lines": [{"sku": "a", "quantity": 0}]})


def test_the_simulator_generates_valid_models() -> None:
    service, random = echo_service(Order), Random(0)
    workload, sandbox = ServiceWorkload(service), Sandbox(service())
    orders = [
        service.echo._replog_method.decode_reply(sandbox.submit(workload.command(random, 0, 0)).reply)
        for _ in range(30)
    ]
    assert any(order.lines for order in orders)
    assert orders == [Order.model_validate(order.model_dump(by_alias=True)) for order in orders]
