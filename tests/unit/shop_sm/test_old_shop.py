"""A shop in the first storage format can be read, and its commands still give the same bytes."""

import lzma
from pathlib import Path

import msgspec

from shop_sm.answers import OrderAnswer, OrdersPage
from shop_sm.commands import CancelLines, OpenFeed, PayOrder, PlaceOrder, ShipOrder, Wanted
from shop_sm.order_status import Status
from shop_sm.queries import StatusOrdersQuery
from shop_sm.results import LinesCancelled

from .shop_under_test import ShopUnderTest, stocked_shop

Sent = list[tuple[int, bytes, bytes]]


def old_shop() -> tuple[Sent, dict[bytes, bytes]]:
    """Return the commands, replies and resulting records that ``old_shop.py`` recorded."""
    packed = lzma.decompress(Path(__file__).with_name("old_shop.xz").read_bytes())
    sent, records = msgspec.msgpack.decode(packed, type=tuple[Sent, list[tuple[bytes, bytes]]])
    return sent, dict(records)


def test_old_commands_give_the_old_bytes() -> None:
    """Replicas of both releases can apply one log side by side: replies and records are the same, byte for byte."""
    sent, records = old_shop()
    shop = ShopUnderTest()
    for ms, payload, reply in sent:
        shop.now_ms += ms
        assert shop.do_bytes(payload) == reply
    assert dict(shop.store.scan(b"", None)) == records


def test_an_old_return_with_a_cancellations_reference_counts_as_a_retry() -> None:
    """A return without ``tells_kinds`` that reuses a cancellation's reference is treated as a retry of it.

    Older releases answered this way, so the same log must still give the same reply.
    """
    shop = stocked_shop()
    shop.do(PlaceOrder("o-1", "ann", [Wanted("tea", 4)]))
    shop.do(PayOrder("o-1", 1_000, "USD", "p1"))
    cancel, back = (msgspec.msgpack.encode([tag, "o-1", "1", [["tea", 1]]]) for tag in (18, 24))
    cancelled = shop.do_bytes(cancel)
    shop.now_ms += 1_000
    shop.do(ShipOrder("o-1"))
    assert shop.do_bytes(back) == cancelled
    assert shop.stock("tea") == (7, 0, 3)


def test_an_old_format_state_is_valid_and_accepts_new_commands() -> None:
    """A state in the first format satisfies the invariants, and accepts ``OpenFeed`` and a partial cancellation."""
    _, records = old_shop()
    shop = ShopUnderTest()
    shop.store.write(dict(records))
    shop.now_ms += 600_000
    assert shop.violations() == []
    page = shop.ask(StatusOrdersQuery(Status.PAID, b"", 100))
    assert isinstance(page, OrdersPage)
    order: OrderAnswer = next(one for one in page.orders if one.units > 1)
    shop.do(OpenFeed())
    result = shop.do(CancelLines(order.order, "part-1", [Wanted(order.lines[0].sku, 1)]))
    assert isinstance(result, LinesCancelled)
    assert result.is_owed
    assert shop.violations() == []
