"""Arbitrary bytes as a command are answered with a result and change nothing."""

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from shop_sm.commands import Batch, PlaceOrder, PutProduct, Wanted, encode_command
from shop_sm.results import Malformed, decode_result

from .shop_under_test import stocked_shop

ORDER = encode_command(PlaceOrder("o-1", "ann", [Wanted("tea", 2)]))


@pytest.mark.slow
@settings(deadline=None)
@given(st.binary(max_size=200))
@example(b"")
@example(b"\x93\x05\xa1o\xa1c\xdd\xff\xff\xff\xff")
@example(b"\x92\x02\xa2\xff\xfe")
@example(b"\x91" * 100_000)
@example(b"\x92\x02" + b"\x91" * 100_000)
@example(msgspec.msgpack.encode([12, [[12, []]]]))
@example(msgspec.msgpack.encode([5, "o", "c", [["tea", 1.0]]]))
@example(msgspec.msgpack.encode([5, "o", "c", [["tea", True]]]))
@example(msgspec.msgpack.encode([7, "o-1", "a field from the future"]))
def test_apply_returns_a_result_for_arbitrary_bytes(payload: bytes) -> None:
    """No bytes make ``apply`` raise; the harness fails if they do."""
    shop = stocked_shop()
    decode_result(shop.do_bytes(payload))
    assert shop.violations() == []


@pytest.mark.slow
@settings(deadline=None, max_examples=300)
@given(st.integers(0, len(ORDER) - 1), st.integers(0, 255), st.integers(0, len(ORDER)))
def test_a_corrupted_order_command_returns_a_result(position: int, byte: int, length: int) -> None:
    """An order command with one byte changed, or truncated, returns a result and leaves the invariants intact."""
    shop = stocked_shop()
    damaged = bytearray(ORDER)
    damaged[position] = byte
    decode_result(shop.do_bytes(bytes(damaged)))
    decode_result(shop.do_bytes(ORDER[:length]))
    assert shop.violations() == []


json_like = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text(max_size=5) | st.binary(max_size=5),
    lambda inner: st.lists(inner, max_size=5),
    max_leaves=12,
)


@pytest.mark.slow
@settings(deadline=None, max_examples=300)
@given(st.integers(0, 13), st.lists(json_like, max_size=6))
def test_a_command_with_arbitrary_fields_returns_a_result(tag: int, fields: list[object]) -> None:
    """A command with a valid tag and arbitrary fields returns a result and leaves the invariants intact."""
    shop = stocked_shop()
    decode_result(shop.do_bytes(msgspec.msgpack.encode([tag, *fields])))
    assert shop.violations() == []


@pytest.mark.parametrize(
    "text", ["\x00", "\x7f", "a\nb", "…", "\u202e", "\U0001d4b6", "a/b", "..", "-x", "[/]", "50%", "a b", "a?b"]
)
def test_odd_characters_are_refused_in_ids_and_kept_in_names(text: str) -> None:
    """Unusual characters are stored unchanged in a product name, but are refused in a SKU."""
    shop = stocked_shop()
    assert shop.do(PutProduct("odd", text, 1, "USD")) is not None
    assert shop.product("odd").name == text
    assert "sku" in str(shop.do(PutProduct(text, "Odd", 1, "USD")))


@pytest.mark.parametrize("quantity", [2**64, -(2**70)])
def test_encoding_an_integer_beyond_64_bits_raises_value_error(quantity: int) -> None:
    """Encoding an integer beyond 64 bits raises ``ValueError``, which services report as an invalid request."""
    with pytest.raises(ValueError, match="64 bits"):
        encode_command(PlaceOrder("o-1", "ann", [Wanted("tea", quantity)]))


def test_a_batch_does_not_nest() -> None:
    """A nested batch is malformed, because nesting would make the work of one command unbounded."""
    inner = msgspec.Raw(encode_command(Batch([])))
    assert isinstance(decode_result(stocked_shop().do_bytes(msgspec.msgpack.encode([12, [inner]]))), Malformed)
