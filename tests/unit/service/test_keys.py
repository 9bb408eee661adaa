"""The key encoding keeps Python's order and equality."""

from __future__ import annotations

import enum
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.service.values import keys
from replog.service.values.annotations import Resolver


class Size(enum.IntEnum):
    SMALL = 1
    LARGE = 20


class Place(NamedTuple):
    shelf: str
    size: Size


TEXT = st.text() | st.text("\x00\x01a\xff", max_size=4)
ZONES = st.sampled_from([UTC, timezone(timedelta(hours=5, minutes=30)), timezone(-timedelta(hours=11))])
VALUES: dict[Any, st.SearchStrategy[Any]] = {
    str: TEXT,
    bytes: st.lists(st.sampled_from([0, 1, 254, 255]), max_size=5).map(bytes),
    int: st.integers() | st.integers(-120, 120),
    bool: st.booleans(),
    float: st.floats(allow_nan=False),
    Decimal: st.decimals(allow_nan=False),
    UUID: st.uuids(),
    date: st.dates(),
    datetime: st.datetimes(datetime(2, 1, 1), datetime(9998, 1, 1), timezones=ZONES),
    timedelta: st.timedeltas(),
    Place: st.builds(Place, TEXT, st.sampled_from(Size)),
    tuple[int, ...]: st.lists(st.integers(-3, 300), max_size=3).map(tuple),
    tuple[tuple[str, ...], datetime]: st.tuples(st.lists(TEXT, max_size=2).map(tuple), st.datetimes()),
}


@pytest.mark.slow
@pytest.mark.parametrize("hint", VALUES, ids=str)
@settings(derandomize=True, max_examples=60)
@given(data=st.data())
def test_encoded_keys_sort_like_the_values_and_decode_to_them(hint: Any, data: st.DataObject) -> None:
    values = data.draw(st.lists(VALUES[hint], min_size=2, max_size=8))
    decode = keys.decoder(Resolver({}).shape(hint, "key"), b"table/", "key")
    for one in values:
        restored = decode(b"table/" + keys.encode(one))
        assert (restored, type(restored)) == (one, type(one))
        for other in values:
            assert (keys.encode(one) < keys.encode(other)) == (one < other)
            assert keys.encode(one).startswith(keys.encode(other)) == (one == other)


@pytest.mark.slow
@settings(derandomize=True)
@given(TEXT, TEXT)
def test_a_prefix_selects_the_strings_that_start_with_it(text: str, prefix: str) -> None:
    assert keys.encode(text).startswith(keys.encode_prefix(prefix)) == text.startswith(prefix)
    assert keys.encode(prefix + text).startswith(keys.encode_prefix(prefix))
    assert keys.encode((text, 1)).startswith(keys.encode_prefix((prefix,))) == (text == prefix)


def test_equal_numbers_of_different_types_are_one_key() -> None:
    assert len({keys.encode(number) for number in (100, 100.0, Decimal("100.00"), Decimal("1E2"))}) == 1


@pytest.mark.parametrize("exponent", range(23))
def test_an_integer_is_encoded_like_the_equal_decimal(exponent: int) -> None:
    for number in (10**exponent - 1, 10**exponent, 10**exponent + 10):
        assert keys.encode(number) == keys.encode(Decimal(number))


@pytest.mark.parametrize("hint", [int, str])
@pytest.mark.parametrize("stored", [Decimal("1.5"), Decimal("0.5"), 10**20, 0, -1, "", "a\0", "\0", b"a", None, ("a",)])
def test_a_stored_key_is_never_misread_as_the_declared_type(hint: type, stored: object) -> None:
    assert keys.decoder(Resolver({}).shape(hint, "key"), b"t/", "key")(b"t/" + keys.encode(stored)) == stored


@pytest.mark.parametrize(
    ("value", "error"), [(float("nan"), ValueError), (Decimal("1E99999"), ValueError), ([1], TypeError)]
)
def test_an_unorderable_value_is_refused(value: object, error: type[Exception]) -> None:
    with pytest.raises(error):
        keys.encode(value)


def test_the_stored_format_is_fixed() -> None:
    encoded = keys.encode(("a\0", -120, None, date(1, 1, 2)))
    assert encoded.hex(" ") == "04 03 61 00 ff 00 00 11 7f fd ce cd ff 01 06 13 80 00 32 00 00"


@pytest.mark.parametrize("text", ["9999-12-31T23:59:59-05:00", "0001-01-01T00:00:00+23:59"])
def test_a_time_beyond_the_range_of_utc_can_be_read_back(text: str) -> None:
    assert keys.decode(keys.encode(datetime.fromisoformat(text))) == datetime.fromisoformat(text)
