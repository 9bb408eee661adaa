"""The shop keeps the newest copy of a guest's cart for an hour."""

import pytest

from shop_sm import commands as c
from shop_sm import results as r
from shop_sm.answers import GuestCartAnswer, InvalidQuery
from shop_sm.limits import GUEST_CART_BYTES_MAX, GUEST_CART_KEPT_MS, NEWER_FIGURES
from shop_sm.queries import CachedRepliesQuery, GuestCartQuery
from shop_sm.shop import NEWEST_VERSION

from .shop_under_test import ShopUnderTest
from .test_tracked_orders import shop_rows

KEEP = c.KeepGuestCart("g", 2, "mug=1")


def test_an_older_cluster_version_keeps_no_copy() -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION, cluster=NEWER_FIGURES - 1)
    for sent in (KEEP, c.Batch([c.OpenFeed(), KEEP]), c.Once("ann", "key", bytes(16), KEEP)):
        assert shop.do(sent) == r.Malformed()
    assert shop_rows(shop) == {}


def test_only_a_newer_revision_replaces_a_copy_until_it_expires() -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION)
    assert shop.do(KEEP) == shop.do(KEEP) == r.CartChanged(2)
    for revision in (1, 2):
        assert shop.do(c.KeepGuestCart("g", revision, "cup=1")) == r.CartDiffers("g", 2)
    shop.wait(1_000)
    assert shop.do(c.KeepGuestCart("g", 5, "cup=1")) == r.CartChanged(5)
    assert (shop.ask(GuestCartQuery("g")), shop.violations()) == (GuestCartAnswer(5, "cup=1"), [])
    shop.wait(GUEST_CART_KEPT_MS)
    shop.session = shop.open_session()
    shop.do(c.KeepGuestCart("other", 1, ""))
    assert (shop.ask(GuestCartQuery("g")), shop.violations()) == (GuestCartAnswer(0, ""), [])


@pytest.mark.parametrize(
    ("guest", "content"),
    [("", ""), ("x" * 600, ""), ("g", "x" * (GUEST_CART_BYTES_MAX + 1))],
    ids=["no id", "long id", "long cart"],
)
def test_an_invalid_copy_is_refused(guest: str, content: str) -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION)
    assert isinstance(shop.do(c.KeepGuestCart(guest, 1, content)), r.InvalidField)
    assert shop.ask(GuestCartQuery(guest)) == GuestCartAnswer(0, "")


def test_a_copy_is_no_cached_reply() -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION)
    shop.do(KEEP)
    assert isinstance(shop.ask(CachedRepliesQuery("", ["g"])), InvalidQuery)
