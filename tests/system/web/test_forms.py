"""A form with an invalid number shows the expected format and changes nothing."""

import pytest

from .asgi_clients import ShopSite

ODD_NUMBERS = [
    "",
    "+-5",
    "--5",
    "0x1",
    "1_0",
    "1e3",
    "NaN",
    "Infinity",
    "1e999999999",
    "\N{ARABIC-INDIC DIGIT ONE}",
    "000000000" + "9" * 20,
    "9" * 5_000,
]


@pytest.mark.slow
@pytest.mark.parametrize("number", ODD_NUMBERS, ids=lambda number: number[:12] or "nothing")
async def test_a_malformed_number_gets_422_and_the_expected_format(site: ShopSite, number: str) -> None:
    """The cart, stock and tax forms reject a malformed number with 422 and show the expected format."""
    merchant, guest = await site.merchant(), site.visit()
    before = dict(site.log.shop.store.scan(b"p", b"w"))
    for visit, url, form in [
        (merchant, "/cart", {"quantity:sencha": number}),
        (guest, "/cart", {"quantity:sencha": number}),
        (merchant, "/desk/products/sencha/stock", {"delta": number, "reference": "d-2"}),
        (merchant, "/desk/terms", {"currency": "EUR", "tax": number, "shipping": "1", "free_from": ""}),
    ]:
        answer = await visit.send("POST", url, form=form)
        assert answer.status == 422, url
        assert "; write " in answer.words
    assert dict(site.log.shop.store.scan(b"p", b"w")) == before


async def test_a_tax_rate_keeps_four_decimals_and_refuses_a_fifth(site: ShopSite) -> None:
    """A tax percentage keeps four decimals (parts per million). A fifth decimal is refused rather than truncated."""
    merchant = await site.merchant()
    form = {"currency": "EUR", "shipping": "0", "free_from": ""}
    assert (await merchant.post("/desk/terms", **form, tax="7.7001")).status == 303
    assert (await merchant.post("/desk/terms", **form, tax="7.70015")).status == 422
    assert (await merchant.get("/desk")).fields("/desk/terms")["tax"] == "7.7001"
