"""The customer's pages: catalogue, cart, login, checkout, payment and order status.

Every form either sets absolute values or carries an ID generated with the page. A double click, a reload, the back
button or a second tab therefore never orders twice.
"""

from __future__ import annotations

import secrets
from urllib.parse import quote

import msgspec
from starlette.responses import Response

from replog.errors import ReplogError
from shop_sm import answers, queries
from shop_sm.commands import CancelOrder, CheckOut, FillCart, SetCart, Wanted
from shop_sm.limits import PAGE_MAX, SHIP_TO_BYTES_MAX
from shop_sm.order_status import Status
from shop_sm.results import (
    CartDiffers,
    InvalidField,
    MixedCurrencies,
    OrderDiffers,
    OutOfStock,
    PriceChanged,
    ProductChanged,
    ProductWithdrawn,
    Refusal,
)
from shop_sm.web.api.endpoints import order_id
from shop_sm.web.forms import parse_hidden, parse_quantity, parse_seen
from shop_sm.web.problems import Problem, failed, refused
from shop_sm.web.services.authentication import network_of
from shop_sm.web.services.idempotent_transitions import refusal_of
from shop_sm.web.services.payments import ATTEMPT_CHARS_MAX, FIRST_ATTEMPT, TestProvider, next_attempt, pay
from shop_sm.web.services.retrying_client import WITHIN_S

from .rendering import SESSION, View

PRODUCTS_A_PAGE = 24
EMPTY_PAGES_MAX = 50
"""How many pages that contain only withdrawn products one catalogue request may skip."""
ORDERS_A_PAGE = 20
PLACED_BEFORE = "before"
"""The query parameter that makes the order page warn that this order was already placed with different content."""
CART_DIFFERS = "Your cart has changed since you looked, so nothing was ordered. What you have ordered is in My orders."
LIVE = {Status.PLACED, Status.PAID, Status.SHIPPED, Status.REFUND_DUE}
"""The statuses in which an order can still change, so its page refreshes automatically."""

Variants = list[answers.ProductAnswer]


async def catalogue(view: View) -> Response:
    """Render a page of the catalogue, using stale reads from the nearest replica."""
    after = begin = view.request.query_params.get("after", "")
    shown: list[Variants] = []
    for _ in range(EMPTY_PAGES_MAX):
        query = queries.ProductsQuery("", after, PRODUCTS_A_PAGE)
        page = await view.ask(query, answers.ProductsPage, consistency="stale")
        sold = [product for product in page.products if not product.is_withdrawn]
        shown = await whole_families(view, sold, after, page.next_after)
        after = page.next_after
        if shown or not after:
            break
    products = [merge_variants(variants) for variants in shown]
    return await view.page("catalogue.html", products=products, next_after=quote(after), is_first=not begin)


async def whole_families(view: View, products: Variants, begin: str, end: str) -> list[Variants]:
    """Group a catalogue page's products into families of variants, such as ``mug~blue`` and ``mug~red``.

    A family that spans two pages appears in full on the page that has its first variant. This page starts after the SKU
    ``begin``, and the next page after the SKU ``end``. A family can span two pages only if ``begin`` or ``end`` starts
    with the family's name (``mug``), because ``~`` sorts after every other SKU character.
    """
    families: dict[str, Variants] = {}
    for product in products:
        families.setdefault(product.sku.partition("~")[0], []).append(product)
    for family in [name for name in families if begin.startswith(name) or end.startswith(name)]:
        whole = await variants_of(view, family)
        if whole and whole[0].sku <= begin:
            del families[family]
        elif whole:
            families[family] = whole
    return list(families.values())


def merge_variants(variants: Variants) -> tuple[answers.ProductAnswer, bool]:
    """Merge variants (``mug~blue``, "Mug, blue") into one catalogue entry with their total stock and lowest price.

    Also return whether some variants cost more.
    """
    if len(variants) == 1:
        return variants[0], False
    first = max(variants, key=lambda one: one.on_hand)
    name = first.name.rpartition(", ")[0] or first.name
    prices = {one.price_minor for one in variants if one.currency == first.currency}
    on_hand = sum(one.on_hand for one in variants)
    return msgspec.structs.replace(first, name=name, on_hand=on_hand, price_minor=min(prices)), len(prices) > 1


async def product(view: View) -> Response:
    """Render the page of a product and its variants."""
    sku = view.parameter("sku")
    found = await view.ask(queries.ProductQuery(sku), answers.ProductAnswer, consistency="stale")
    shown = await variants_of(view, sku.partition("~")[0])
    cart = await view.cart()
    in_cart = next((line.quantity for line in cart.lines if line.product.sku == sku), 0)
    return await view.page("product.html", product=found, variants=shown, cart=cart, in_cart=in_cart)


async def variants_of(view: View, family: str) -> Variants:
    """Return a family's products on sale (``mug``, ``mug~blue``, ...), or an empty list if it has no variants."""
    page = await view.ask(queries.ProductsQuery(f"{family}~", "", PAGE_MAX), answers.ProductsPage, consistency="stale")
    if not page.products:
        return []
    plain = await view.ask(queries.ProductsQuery(family, "", 1), answers.ProductsPage, consistency="stale")
    family_of = [one for one in plain.products if one.sku == family] + page.products
    return [one for one in family_of if not one.is_withdrawn]


async def show_cart(view: View) -> Response:
    left = await merge_guest_cart(view, view.customer) if view.visitor else []
    names = ", ".join(one.name for one in (await view.products({line.sku for line in left})).values())
    return await view.page(
        "cart.html", trouble=f"Your cart is full. These items could not be added yet: {names}." if left else ""
    )


async def merge_guest_cart(view: View, customer: str) -> list[Wanted]:
    """Merge the cart that a visitor filled before logging in, which is kept in a cookie, into the customer's cart.

    Return the lines that do not fit; they stay in the cookie. For a product in both carts the larger quantity wins,
    because a sum would grow with each login on another device.
    """
    chosen = view.guest_cart()
    if not chosen:
        return []
    cart = await view.ask(queries.CartQuery(customer), answers.CartAnswer)
    there = {line.product.sku: line.quantity for line in cart.lines}
    more = [line for line in chosen if line.quantity > there.get(line.sku, 0)]
    results = await view.run_batch([SetCart(customer, line.sku, line.quantity) for line in more])
    left = [line for line, result in zip(more, results, strict=True) if isinstance(result, InvalidField)]
    view.keep_guest_cart(left)
    return left


async def change_cart(view: View) -> Response:
    """Set cart quantities from the form's ``quantity:SKU`` fields.

    If the form carries the cart's revision, the update is refused if the cart has changed since then.
    """
    wanted = {}
    for name, value in view.form.items():
        kind, _, sku = name.partition(":")
        if kind == "quantity":
            wanted[sku] = parse_quantity(value)
    gone = view.form.get("remove", "")
    if gone:
        wanted[gone] = 0
    seen = parse_seen(view.form, "revision")
    if view.visitor is not None or seen > 0:  # a form from a customer's cart needs a login, even after a logout
        result = await view.run(FillCart(view.customer, [Wanted(*line) for line in wanted.items()], seen))
        if isinstance(result, CartDiffers):  # it may have been ordered in another tab
            return await view.page("cart.html", 409, trouble=CART_DIFFERS)
        if isinstance(result, Refusal):
            raise refused(result)
    else:
        lines = {line.sku: line.quantity for line in view.guest_cart()} | wanted
        view.keep_guest_cart([Wanted(sku, quantity) for sku, quantity in lines.items() if quantity])
    return view.go("/checkout" if "checkout" in view.form else "/cart")


# --- login ---


async def sign_in(view: View) -> Response:
    return await view.page("sign_in.html", next=next_path(view.request.query_params.get("next", "")), trouble="")


async def do_sign_in(view: View) -> Response:
    """Log in or create an account, and merge the guest cart into the customer's cart."""
    name, password = view.form.get("name", ""), view.form.get("password", "")
    where = next_path(view.form.get("next", ""))
    authenticator = view.service.authenticator
    try:
        enter = authenticator.sign_up if "new" in view.form else authenticator.log_in
        visitor = await enter(name, password, network_of(view.request.client))
    except Problem as problem:
        if problem.status >= 500:
            raise
        return await view.page("sign_in.html", problem.status, next=where, trouble=problem.detail)
    left = await merge_guest_cart(view, visitor.customer)
    view.cookies[SESSION] = authenticator.token_for(visitor)
    return view.go("/cart" if left else where)


def next_path(text: str) -> str:
    """Return ``text`` if it is a local path, or else ``/``. This blocks open redirects like ``//example.com``."""
    return text if text.startswith("/") and text[1:2] not in ("/", "\\") and text.isprintable() else "/"


async def sign_out(view: View) -> Response:
    """Log out. With the form field ``everywhere``, also end the sessions on other devices."""
    if view.visitor is not None and "everywhere" in view.form:
        await view.service.authenticator.end_sessions(view.visitor)
    view.cookies[SESSION] = ""
    return view.go("/")


# --- buying ---


async def check_out(view: View) -> Response:
    """Render the checkout page. The order ID is derived from the cart, so submitting twice creates one order."""
    assert view.customer
    return await check_out_page(view)


async def check_out_page(view: View, status: int = 200, trouble: str = "") -> Response:
    """Render the checkout form, or redirect to the cart if it is empty or mixes currencies."""
    cart = await view.cart()
    if not cart.currency:
        return view.go("/cart")
    return await view.page(
        "checkout.html", status, cart=cart, order=order_of_cart(view, cart.revision), trouble=trouble
    )


def order_of_cart(view: View, revision: int) -> str:
    return order_id(view.service.authenticator.mark(f"cart {view.customer} {revision}"))


async def place_order(view: View) -> Response:
    """Place the order shown on the checkout page at the displayed price, and redirect to payment."""
    order, ship_to = view.form.get("order", ""), view.form.get("ship_to", "").strip()
    lines = [Wanted(sku, parse_quantity(number)) for sku, _, number in parts(view.form.get("lines", ""))]
    revisions = [parse_hidden(one) for one in view.form["revisions"].split("/")] if "revisions" in view.form else []
    total, revision = (parse_hidden(view.form.get(name, "")) for name in ("total", "cart"))
    # ignore the date prefix: the page may be from yesterday
    if order.partition("-")[2] != order_of_cart(view, revision).partition("-")[2]:
        raise Problem(422, "InvalidField", "The form is not complete; load its page again.")
    if not ship_to or len(ship_to.encode()) > SHIP_TO_BYTES_MAX:
        trouble = (
            "This address is too long for a parcel; please shorten it." if ship_to else "Enter a shipping address."
        )
        return await check_out_page(view, 422, trouble)
    result = await view.run(
        CheckOut(
            order,
            view.customer,
            lines,
            total,
            revision,
            ship_to=ship_to,
            is_whole_cart=True,
            keeps_terms=True,
            currency=view.form.get("currency", ""),
            revisions=revisions,
            keeps_names=True,
        )
    )
    if isinstance(result, PriceChanged):
        trouble = "The price has changed since you looked. Nothing was ordered; this is what it costs today."
        return await check_out_page(view, 409, trouble)
    if isinstance(result, ProductChanged):
        name = (await view.products({result.sku}))[result.sku].name
        trouble = f"{name} has changed since you looked. Nothing was ordered; here are its current details."
        return await check_out_page(view, 409, trouble)
    if isinstance(result, OutOfStock | ProductWithdrawn | MixedCurrencies):
        return await refused_cart(view, result)
    if isinstance(result, CartDiffers):
        return await view.page("cart.html", 409, trouble=CART_DIFFERS)
    if isinstance(result, OrderDiffers):
        return view.go(f"/orders/{quote(order)}?{PLACED_BEFORE}=yes")  # resubmitted with changes: the first order stays
    if isinstance(result, Refusal):
        raise refused(result)
    return view.go(f"/orders/{quote(order)}")


async def refused_cart(view: View, why: OutOfStock | ProductWithdrawn | MixedCurrencies) -> Response:
    """Render the cart page with the reason why checkout was refused, so that the customer can fix the cart."""
    cart = await view.cart()
    name = next((line.product.name for line in cart.lines if line.product.sku == why.sku), why.sku)
    match why:
        case OutOfStock(on_hand=on_hand):
            trouble = f"There is {f'only {on_hand}' if on_hand else 'none'} left of {name}."
        case ProductWithdrawn():
            trouble = f"We do not sell {name} any more: remove it from your cart to order the rest."
        case MixedCurrencies():
            trouble = f"{name} is sold in a different currency than the other items, so it needs a separate order."
    return await view.page("cart.html", 409, cart=cart, trouble=f"{trouble} Nothing was ordered.")


def parts(text: str) -> list[tuple[str, str, str]]:
    return [line.partition("=") for line in text.split("/") if line]


async def own_order(view: View) -> answers.OrderAnswer:
    """Return the order named in the path. Another customer's order is reported as not found, except to a merchant."""
    customer = view.customer
    order = await view.ask(queries.OrderQuery(view.parameter("order")), answers.OrderAnswer)
    if order.customer != customer and not (view.visitor and view.visitor.is_merchant):
        raise refused(answers.NotFound("order", order.order))
    return order


async def show_order(view: View, status: int = 200, trouble: str = "", attempt: str = FIRST_ATTEMPT) -> Response:
    """Render an order's page.

    ``attempt`` is the idempotency ID in the page's payment form. It changes only after a payment has definitely failed.
    """
    order = await own_order(view)
    if PLACED_BEFORE in view.request.query_params:
        trouble = "This order was already placed, without your later changes. To change it, cancel it and order again."
    return await view.page(
        "order.html",
        status,
        order=order,
        products=await view.products({line.sku for line in order.lines}),
        is_live=order.status in LIVE,
        attempt=attempt,
        reference=f"desk-{secrets.token_hex(4)}",
        cards=TestProvider.CARDS,
        trouble=trouble,
    )


async def pay_order(view: View) -> Response:
    """Pay an order by card. Every error says whether the card was charged and leads back to the order's page."""
    order = await own_order(view)
    where = f"/orders/{quote(order.order)}"
    attempt = view.form.get("attempt", "")
    if not (attempt.isascii() and attempt.isalnum() and len(attempt) <= ATTEMPT_CHARS_MAX):
        raise Problem(422, "InvalidField", "The form is not complete; load the order's page again.")
    try:
        result = await pay(
            view.service.shop, view.service.provider, order, view.form.get("card", ""), attempt, WITHIN_S
        )
    except ReplogError as error:
        raise failed(error, where) from None
    except Problem as problem:
        if problem.status == 402:
            return await offer_another_card(view, 402, problem.detail)
        return await show_order(view, problem.status, problem.detail, attempt)
    if isinstance(result, Refusal):
        return await offer_another_card(view, 409, f"{result}. You have not been charged for this payment.")
    return view.go(where)


async def offer_another_card(view: View, status: int, trouble: str) -> Response:
    return await show_order(view, status, trouble, next_attempt(await own_order(view)))


async def cancel_order(view: View) -> Response:
    order = await own_order(view)
    step = CancelOrder(order.order)
    refusal = refusal_of(step, await view.run(step))
    if refusal is not None:
        return await show_order(view, 409, f"{refusal}.")
    return view.go(f"/orders/{quote(order.order)}")


async def list_orders(view: View) -> Response:
    query = queries.CustomerOrdersQuery(view.customer, view.cursor("cursor"), ORDERS_A_PAGE)
    page = await view.ask(query, answers.OrdersPage)
    return await view.page("orders.html", orders=page.orders, next_cursor=page.next_cursor.hex())
