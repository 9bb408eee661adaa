"""The exact JSON form: what it looks like, that values survive it, and that the schema is as strict as the parser."""

import enum
import json
import math
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Literal, NotRequired, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.service.calls.method_lookup import method_of
from replog.service.tools.json.json_containers import SAME_HASH_MAX
from replog.service.tools.json.json_form import (
    DEPTH_MAX,
    JsonError,
    Schemas,
    arguments_from_json,
    dumps,
    from_json,
    from_text,
    loads,
    to_json,
    to_text,
    untyped_to_json,
)
from replog.service.values.annotations import Resolver
from replog.service.values.time_zones import TimeZone
from replog.service.values.value_codecs import Mismatch, Shape, pack

from .flags import Flags
from .random_records import Access, Color, Generator, Word


@dataclass(frozen=True)
class Card:
    """A payment by card."""

    last4: str


@dataclass(frozen=True)
class Transfer:
    last4: str
    fee: Decimal = Decimal("0.50")

    def __post_init__(self) -> None:
        if self.fee.is_signed():
            raise ValueError("the fee is negative")


@dataclass(frozen=True)
class Invoice:
    payments: list[Card | Transfer]
    parts: list["Invoice"] = field(default_factory=list)


class Options(TypedDict):
    size: int
    note: NotRequired[str | None]


class Mode(enum.IntFlag):
    READ = 4


Odd = TypedDict("Odd", {"$type": int})
OWN_ZONE = TimeZone("Europe/Berlin", [5], [0, 60], ["A", "B"], "")
FORMS: list[tuple[Any, Any, Any]] = [
    (int, 2**53 - 1, 9007199254740991),
    (int, -(2**53), "-9007199254740992"),
    (int, 16**4000, "0x1" + "0" * 4000),
    (float, 1e300, 1e300),
    (float, 5e-324, 5e-324),
    (float, 2.0**68, 2.0**68),
    (float, 0.0, 0.0),
    (float, -0.0, "-0"),
    (float, math.nan, "NaN"),
    (float, -math.inf, "-Infinity"),
    (Decimal, Decimal("19.90"), "19.90"),
    (bytes, "é\n".encode(), "é\n"),
    (bytes, b"\xff\x00", "0xff00"),
    (bytes, b"0x", "0x3078"),
    (UUID, UUID(int=1), "00000000-0000-0000-0000-000000000001"),
    (datetime, datetime(2028, 2, 29, 9, tzinfo=UTC), "2028-02-29T09:00:00+00:00"),
    (time, time(9, 30, 0, 5), "09:30:00.000005"),
    (timedelta, timedelta(milliseconds=1500), 1.5),
    (timedelta, -timedelta(seconds=10**10, microseconds=1), "-10000000000.000001"),
    (tzinfo, ZoneInfo("Europe/Berlin"), "Europe/Berlin"),
    (tzinfo, ZoneInfo("UTC"), "UTC"),
    (tzinfo, UTC, "+00:00"),
    (tzinfo, timezone(-timedelta(hours=3, minutes=30)), "-03:30"),
    (
        tzinfo,
        OWN_ZONE,
        {"name": "Europe/Berlin", "transitions": [5], "offsets": [0, 60], "abbreviations": ["A", "B"], "rule": ""},
    ),
    (Word, Word.A, "a"),
    (Color, Color.GREEN, "GREEN"),
    (Access, Access.READ | Access.WRITE, ["READ", "WRITE"]),
    (Mode, Mode(5), ["READ", 1]),
    (Literal[1, True, "1"], True, True),
    (set[int], {10, 9}, [9, 10]),
    (dict[int, str], {1: "a", 2**60: "b"}, {"1": "a", "1152921504606846976": "b"}),
    (dict[str, int], {"__proto__": 1, "$type": 2}, {"$type": 2, "__proto__": 1}),
    (dict[date, int], {date(2030, 1, 2): 1}, {"2030-01-02": 1}),
    (dict[tuple[int, str], bool], {(1, "a"): True}, [[[1, "a"], True]]),
    (Options, {"size": 1}, {"size": 1}),
    (str | None, "null", "null"),
    (str | None, None, None),
    (Card | Transfer, Card("1"), {"$type": "Card", "last4": "1"}),
    (
        Invoice,
        Invoice([Transfer("1")]),
        {"payments": [{"$type": "Transfer", "last4": "1", "fee": "0.50"}], "parts": []},
    ),
    (Odd | Card, {"$type": 1}, {"$type": "Odd", "value": {"$type": 1}}),
    (int | str, 5, 5),
    (int | str, "5", "5"),
    (int | str, 2**60, {"$type": "int", "value": "1152921504606846976"}),
    (int | float, 1.5, 1.5),
    (int | float, 2.0, {"$type": "float", "value": 2.0}),
    (int | Literal["all"], "all", "all"),
    (date | UUID, date(2030, 1, 2), {"$type": "date", "value": "2030-01-02"}),
    (dict[str, int] | Card, {"a": 1}, {"a": 1}),
    (dict[str, str] | Card, {"$type": "Card"}, {"$type": "dict[str, str]", "value": {"$type": "Card"}}),
    (Any, {"a": [1, 1.5, None, "x", True]}, {"a": [1, 1.5, None, "x", True]}),
    (Any, 1e20, {"$type": "float", "value": 1e20}),
    (Any, (b"a",), {"$type": "tuple", "value": [{"$type": "bytes", "value": "a"}]}),
    (Any, {"$type": 1}, {"$type": "dict", "value": [["$type", 1]]}),
]


def shape_of(hint: Any) -> Shape:
    return Resolver(globals()).shape(hint, "value")


def assert_same(shape: Shape, found: Any, expected: Any) -> None:
    """Compare encodings, because equality confuses 1 and True, or 0.0 and -0.0, and fails for a NaN."""
    assert pack(shape.unstructure(found)) == pack(shape.unstructure(expected))


def assert_survives(shape: Shape, value: Any) -> None:
    assert_same(shape, from_json(shape, loads(dumps(to_json(shape, value)))), value)
    assert_same(shape, from_text(shape, to_text(shape, value)), value)


def random_cases(seeds: int) -> Iterator[tuple[Shape, Any]]:
    """Yield the table's cases, and values of random types."""
    yield from ((shape_of(hint), value) for hint, value, _ in FORMS)
    for seed in range(seeds):
        hint, make = Generator(seed).type(3)
        shape = shape_of(hint)
        for value in (make(), make(), make()):
            try:
                yield shape, shape.structure(shape.unstructure(value))
            except Mismatch:  # a generated default need not have its field's type
                continue


@pytest.mark.parametrize("index", range(len(FORMS)))
def test_value_has_the_documented_form(index: int) -> None:
    hint, value, data = FORMS[index]
    assert dumps(to_json(shape_of(hint), value)) == dumps(data)


@pytest.mark.slow
def test_values_of_random_types_survive() -> None:
    for shape, value in random_cases(400):
        assert_survives(shape, value)


OFFSETS = st.none() | st.integers(-86_399, 86_399).map(lambda seconds: timezone(timedelta(seconds=seconds)))
SCALARS = {
    int: st.integers() | st.integers(2**53 - 2, 2**53 + 2),
    float: st.floats(),
    str: st.text(),
    bytes: st.binary() | st.text().map(str.encode),
    Decimal: st.decimals(),
    UUID: st.uuids(),
    datetime: st.datetimes(timezones=OFFSETS),
    date: st.dates(),
    time: st.times(timezones=OFFSETS),
    timedelta: st.timedeltas() | st.timedeltas(-timedelta(days=12_000), timedelta(days=12_000)),
}
KEYS = st.none() | st.integers() | st.text() | st.tuples(st.dates())
UNTYPED = st.recursive(
    st.one_of(*SCALARS.values(), st.booleans(), st.frozensets(KEYS, max_size=3)),
    lambda inner: st.lists(inner, max_size=3) | st.tuples(inner) | st.dictionaries(KEYS, inner, max_size=3),
    max_leaves=6,
)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(st.lists(st.sampled_from(list(SCALARS)), min_size=1, max_size=3, unique=True), st.data())
def test_any_scalar_survives_alone_and_in_a_union(classes: list[Any], data: st.DataObject) -> None:
    hint = classes[0]
    for cls in classes[1:]:
        hint |= cls
    assert_survives(shape_of(hint), data.draw(SCALARS[classes[0]]))
    assert_survives(shape_of(Any), data.draw(UNTYPED))


REPLACEMENTS = [None, True, 0, -1, 1.0, 1.5, 2**53, 1e300, "", "1", "0xf", "2030-02-29", "NaN", "READ", "RED", [], {}]
REPLACEMENTS += [[1], {"$type": "int"}, {"$type": "int", "value": 1}, {"a": 1}, "10000000000000000", "24:00"]


def damaged(data: Any, random: Random) -> Any:
    if random.random() < 0.2 or not isinstance(data, (list, dict)):
        return random.choice([data, random.choice(REPLACEMENTS)])
    if isinstance(data, list):
        return [damaged(item, random) for item in data if random.random() < 0.9]
    keys = [random.choice([key] * 9 + ["x", "01"]) for key in data]
    return {key: damaged(item, random) for key, item in zip(keys, data.values(), strict=True) if random.random() < 0.9}


@pytest.mark.slow
def test_schema_accepts_exactly_what_the_parser_accepts() -> None:
    validator = pytest.importorskip("jsonschema").Draft202012Validator
    random = Random(0)
    for shape, value in random_cases(100):
        schemas, data = Schemas(), to_json(shape, value)
        validator(schemas.of(shape) | {"$defs": schemas.definitions}).validate(data)
        inputs = validator(schemas.of(shape, is_input=True) | {"$defs": schemas.definitions})
        for candidate in [damaged(data, random) for _ in range(8)]:
            try:
                from_json(shape, candidate)
            except JsonError as error:
                is_beyond_schemas = "twice" in error.problem or "is invalid" in error.problem
                assert is_beyond_schemas or not inputs.is_valid(candidate), (shape.name, candidate)
            else:
                inputs.validate(candidate)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hint", "limits"),
    [
        (int, {"gt": 0}),
        (int, {"ge": -1, "lt": 100, "multiple_of": 2}),
        (int, {"le": 0}),
        (int | str, {"ge": 1}),
        (float, {"ge": 0}),
        (float | None, {"gt": 0, "le": 1.5}),
        (Decimal, {"gt": 0}),
        (Decimal, {"ge": 0}),
        (str, {"min_length": 1, "max_length": 3, "pattern": "^[0-9R]"}),
        (list[int], {"min_length": 1}),
        (dict[str, int], {"max_length": 0}),
        (datetime, {"tz": True}),
        (datetime, {"tz": False}),
    ],
)
def test_schema_has_the_constraints_of_an_argument(hint: Any, limits: dict[str, Any]) -> None:
    record = make_dataclass("Box", [("item", Annotated[hint, msgspec.Meta(**limits)])])
    shape, schemas = Resolver({}).strict().shape(record, "value"), Schemas()
    schemas.of(shape_of(record))  # the same class as a result, which has no constraints
    schema = schemas.of(shape, is_input=True) | {"$defs": schemas.definitions}
    validator = pytest.importorskip("jsonschema").Draft202012Validator(schema)
    more = [
        2,
        100,
        "-10000000000000000",
        "-0",
        "0.00",
        "0.01",
        "-1",
        "Infinity",
        "2030-01-01T00:00",
        "2030-01-01T00:00Z",
    ]
    for item in [*REPLACEMENTS, *more]:
        try:
            from_json(shape, {"item": item})
        except JsonError:
            assert not validator.is_valid({"item": item}), item
        else:
            validator.validate({"item": item})


def test_calendar_pattern_knows_leap_years() -> None:
    for year in (0, 1, 4, 1900, 2000, 2028, 2030, 2100, 2400):
        for month, day in ((2, 28), (2, 29), (2, 30), (4, 30), (4, 31), (12, 31), (13, 1), (1, 0)):
            text = f"{year:04}-{month:02}-{day:02}"
            try:
                expected = date.fromisoformat(text)
            except ValueError:
                with pytest.raises(JsonError, match="must be a valid date"):
                    from_json(shape_of(date), text)
            else:
                assert from_json(shape_of(date), text) == expected


@pytest.mark.parametrize(
    ("hint", "text", "pointer", "message"),
    [
        (Invoice, '{"payments": [{"$type": "Card", "last4": 1}]}', "/payments/0/last4", "row.payments[0].last4 must"),
        (Invoice, '{"payments": [{"last4": "1"}]}', "/payments/0", '"$type" is one of Card, Transfer'),
        (Invoice, '{"payments": [], "prats": []}', "", "did you mean parts?"),
        (Invoice, '{"payments": [], "parts": [{}]}', "/parts/0/payments", "is required"),
        (list[Transfer], '[{"last4": "1", "fee": "-1"}]', "/0", "the fee is negative"),
        (dict[str, int], '{"a/\\u001b": "1"}', "/a~1\x1b", 'row["a/\\u001b"] must be an integer'),
        (dict[Decimal, int], '{"1": 1, "1.0": 2}', "", "twice"),
        (dict[str, int], '{"a": 1, "a": 2}', "", "twice"),
        (int, "9007199254740993", "", "as a string"),
        (int, "true", "", "must be an integer"),
        (int, "9" * 5000, "", "digits"),
        (Decimal, "19.99", "", "in a string"),
        (float, "1e999", "", "too large"),
        (float, "NaN", "", "needs quotes"),
        (str, '"\\ud800"', "", "surrogate"),
        (datetime, '"2030-01-01T00:00:00.0000000001Z"', "", "nine decimals"),
        (tzinfo, '"Europe/Berlim"', "", "did you mean Europe/Berlin?"),
        (Any, '[{"$type": "set", "value": [[]]}]', "/0/value", "unhashable"),
        (Any, "[" * (DEPTH_MAX + 1) + "]" * (DEPTH_MAX + 1), "", "nested"),
        (Any, "[" * 10**5, "", "nested"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_error_names_the_field_and_the_cause(hint: Any, text: str, pointer: str, message: str) -> None:
    with pytest.raises(JsonError) as raised:
        from_json(shape_of(hint), loads(text, "row"), "row")
    assert raised.value.pointer == pointer
    assert message in str(raised.value)


def test_deepest_input_is_accepted() -> None:
    text = '{"a":' * DEPTH_MAX + "1" + "}" * DEPTH_MAX
    assert from_json(shape_of(Any), loads(text)) == json.loads(text)


@pytest.mark.parametrize(
    ("hint", "text", "value"),
    [
        (str, '"a"', '"a"'),
        (str | None, "a", "a"),
        (str | None, "5", "5"),
        (bytes, "12", b"12"),
        (int, "9007199254740993", 2**53 + 1),
        (tuple[str, Decimal], '["a", 19.90]', ("a", Decimal("19.90"))),
        (date | None, "2030-01-02", date(2030, 1, 2)),
        (Any, "[1, 1.0]", [1, 1.0]),
        (int | float, "9007199254740993", 2**53 + 1),
        (int | float, "1.2345678901234568e+16", 1.2345678901234568e16),
        (Any, "1.2345678901234568e+16", 1.2345678901234568e16),
    ],
)
def test_text_needs_no_quotes_and_has_exact_numbers(hint: Any, text: str, value: Any) -> None:
    assert repr(from_text(shape_of(hint), text)) == repr(value)


@pytest.mark.parametrize("power", range(16, 20))
def test_a_large_id_that_was_rounded_to_a_float_is_no_int(power: int) -> None:
    with pytest.raises(JsonError):
        from_text(shape_of(int), repr(float(10**power + 234_567_890_123_457)))


def test_arguments_are_named_by_their_parameter() -> None:
    method = method_of(Flags.set)
    assert arguments_from_json(method, {"name": "a", "value": "b"}) == {"name": "a", "value": "b"}
    with pytest.raises(JsonError, match=r"^value must be a string, not 1$") as raised:
        arguments_from_json(method, {"name": "a", "value": 1})
    assert raised.value.pointer == "/value"


def test_value_without_annotation_has_the_form_of_its_class() -> None:
    value = {"fee": Decimal("1.0"), "by": (Card("1"), Word.A), 3: {2**60}}
    assert untyped_to_json(value) == {"fee": "1.0", "by": [{"last4": "1"}, "a"], "3": ["1152921504606846976"]}


def test_each_record_has_one_definition_for_each_use() -> None:
    schemas = Schemas()
    for hint in (Invoice, Invoice, Card, make_dataclass("Card", [("other", int)])):
        schemas.of(shape_of(hint))
        schemas.of(shape_of(hint), is_input=True)
    found = schemas.definitions
    assert sorted(found) == [
        "Card",
        "Card2",
        "Invoice",
        "InvoiceInput",
        "TaggedCard",
        "TaggedTransfer",
        "TaggedTransferInput",
    ]
    assert (found["Invoice"]["required"], found["InvoiceInput"]["required"]) == (["payments", "parts"], ["payments"])
    assert found["Card"]["description"] == "A payment by card."


@pytest.mark.parametrize(
    ("hint", "wrap"),
    [
        (set[int], list),
        (frozenset[tuple[int, str]], lambda numbers: [[number, "a"] for number in numbers]),
        (dict[int, bool], lambda numbers: dict.fromkeys(numbers, True)),
        (dict[Decimal, bool], lambda numbers: dict.fromkeys(numbers, True)),
        (Any, lambda numbers: {"$type": "set", "value": [{"$type": "int", "value": one} for one in numbers]}),
    ],
)
def test_keys_whose_hashes_collide_are_refused(hint: Any, wrap: Any) -> None:
    def numbers(step: int) -> list[str]:
        return [str(step * count) for count in range(1, SAME_HASH_MAX + 2)]

    shape, modulus = shape_of(hint), sys.hash_info.modulus
    assert len(from_json(shape, wrap(numbers(modulus + 1)))) == SAME_HASH_MAX + 1
    with pytest.raises(JsonError, match="same hash"):
        from_json(shape, wrap(numbers(modulus)))


def test_a_repeated_item_is_no_collision() -> None:
    assert from_json(shape_of(set[int]), [1] * 2 * SAME_HASH_MAX) == {1}
