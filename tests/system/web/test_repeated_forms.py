"""The pages' script resends a form whose response was lost, so a repeat of any form must have no second effect."""

from pathlib import Path

import pytest

from shop_sm import commands as c
from shop_sm.queries import OrderQuery
from shop_sm.web.app import PAGES
from tests.unit.shop_sm.test_version_4 import rows

from .asgi_clients import PASSWORD, FakeBrowser, open_site

PRODUCT = {"name": "Jug", "price": "9", "currency": "EUR"}
BUY = [
    ("", "/cart", {"quantity:jug": "1"}),
    ("/cart", "/cart", {"quantity:jug": "2", "checkout": "yes"}),
    ("/checkout", "/checkout", {"ship_to": "1 Quay"}),
    ("/orders/{order}", "/orders/{order}/pay", {}),
]
FORMS = [
    ("/desk/products", "/desk/products", PRODUCT | {"sku": "jug"}),
    ("/desk/products/{sku}", "/desk/products/{sku}", {"price": "8"}),
    ("/desk/products/{sku}", "/desk/products/{sku}/stock", {"delta": "9"}),
    ("/desk/products/{sku}/count", "/desk/products/{sku}/count", {"units": "8"}),
    ("/desk", "/desk/terms", {"tax": "7"}),
    *BUY,
    ("", "/orders/{order}/address", {"ship_to": "2 Quay"}),
    ("", "/orders/{order}/cancel", {}),
    *BUY,
    ("", "/desk/orders/{order}/cancel", {}),
    ("/desk/orders/{order}/refund", "/desk/orders/{order}/refund", {}),
    *BUY,
    ("", "/desk/orders/{order}/address", {"ship_to": "3 Quay"}),
    ("/desk/orders/{order}", "/desk/orders/{order}", {"ship": "yes"}),
    ("/desk/orders/{order}", "/desk/orders/{order}", {"deliver": "yes"}),
    ("/desk/orders/{order}/return?units-jug=1&units=2&reference=r", "/desk/orders/{order}/return", {}),
    ("", "/desk/orders/{order}/shipping-refund", {}),
    ("/desk/orders/{order}/forget", "/desk/orders/{order}/forget", {}),
    ("/desk/products/{sku}", "/desk/products/{sku}/withdraw", {}),
    ("", "/desk/customers/{customer}/forget", {}),
    ("/account", "/account", {"password": PASSWORD, "new_password": "another horse"}),
    ("", "/sign-out", {"everywhere": "yes"}),
    ("/sign-in", "/sign-in", {"name": "Bob", "password": PASSWORD, "new": "yes"}),
]
"""The page that fills in a form's hidden fields, if any, then the form's route and what the user types."""


def test_every_form_is_listed() -> None:
    assert {route for _, route, _ in FORMS} == {route for method, route, _, _ in PAGES if method == "POST"}


@pytest.mark.slow
async def test_a_repeated_form_changes_neither_the_shop_nor_the_payments(tmp_path: Path) -> None:
    site = await open_site(tmp_path, version=4)
    site.log.shop.do(c.Batch([c.OpenFeed(), c.RegisterCustomer("ann", "Ann")]))
    merchant, names = await site.merchant(), {"sku": "jug", "customer": "ann"}

    def effects() -> object:
        return {key: value for key, value in rows(site.log.shop).items() if key[:1].islower()}, site.ledger.read_text()

    for page, route, typed in FORMS:
        action = route.format_map(names)
        if route.endswith("/refund"):  # the merchant refunds a card payment only after the provider has failed to
            payment = site.log.shop.ask(OrderQuery(names["order"])).payment
            site.log.shop.do(c.RecordPayment(payment, c.PaymentStep.REFUND_FAILED))
        form = ((await merchant.get(page.format_map(names))).fields(action) if page else {}) | typed
        before, unanswered = effects(), FakeBrowser(site.app, dict(merchant.cookies))
        first = await merchant.post(action, **form)
        after = effects()
        again = await unanswered.post(action, **form)
        assert before != after == effects(), route
        assert (first.status, again.status) == (303, 303), route
        assert again.location == first.location
        if route == "/checkout":
            names["order"] = form["order"]
