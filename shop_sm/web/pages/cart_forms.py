"""The forms that change a cart, on the cart page and on a product's page.

"Add to cart" adds to what the cart holds by then. Its ``addition`` field is random, so a repeat adds once.
The other forms set quantities. Their ``seen:SKU`` fields hold the quantities shown, so an outdated page is refused.
"""

from starlette.responses import Response

from shop_sm.commands import FillCart, Once, Wanted
from shop_sm.limits import QUANTITY_MAX
from shop_sm.model.validation import short
from shop_sm.results import CartChanged, CartDiffers, InvalidField, Refusal, UnknownSku
from shop_sm.web.forms import parse_hidden, parse_quantity
from shop_sm.web.problems import Problem

from .catalogue import product_page
from .request_handling import SignInFirst, View, problem_for
from .storefront import CART_DIFFERS, cart_page, unavailable_in

ADDITIONS = "additions"
"""The cookie with the idempotency keys of a guest's latest additions."""
ADDITIONS_KEPT = 10
ADDITION_TRIES_MAX = 5
UPDATED = "Cart updated."
ADDED_BEFORE = "You have already added this from the same page, so it was not added again."


async def change_cart(view: View) -> Response:
    """Apply a cart form. If it is refused, show its page again with the typed quantities and the reason."""
    if view.form.get("owner") and view.visitor is None:  # the next customer would inherit a guest's cart
        raise SignInFirst
    try:
        notice = await (add(view) if "addition" in view.form else set_quantities(view))
    except Problem as problem:
        if problem.status >= 500:
            raise
        if problem.code == "CartDiffers":  # show the cart as it is now
            view.form = {}
            return await cart_page(view, 409, CART_DIFFERS)
        if "product" in view.form:
            return await product_page(view, view.form["product"], problem.status, problem.detail)
        return await cart_page(view, problem.status, problem.detail)
    if "checkout" not in view.form:
        return view.go("/cart", notice)
    if view.visitor is None and unavailable_in(await view.cart()):  # the checkout would first ask for a login
        return view.go("/cart")
    return view.go("/checkout")


def fields_by_sku(form: dict[str, str], prefix: str) -> dict[str, str]:
    return {name.removeprefix(prefix): text for name, text in form.items() if name.startswith(prefix)}


async def set_quantities(view: View) -> str:
    """Set the quantities in the form's ``quantity:SKU`` fields, unless the cart differs from what the page showed."""
    form = view.form
    typed = fields_by_sku(form, "quantity:")
    if form.get("remove"):
        typed[form["remove"]] = "0"
    wanted = {sku: parse_quantity(text) for sku, text in typed.items()}
    revision = parse_hidden(form["revision"]) if "revision" in form else -1  # a product page has none
    if revision > 0:  # a form from a customer's cart needs a login, even after a logout
        await fill_customer_cart(view, wanted, revision)
        return UPDATED
    held = {line.product.sku: line.quantity for line in (await view.cart()).lines}
    for sku, seen in fields_by_sku(form, "seen:").items():
        if held.get(sku, 0) not in (parse_hidden(seen), wanted.get(sku)):  # a repeat finds the wanted quantity
            raise Problem(409, "CartDiffers", CART_DIFFERS)
    await (fill_customer_cart(view, wanted, revision) if view.visitor else fill_guest_cart(view, wanted))
    return UPDATED


async def fill_customer_cart(view: View, wanted: dict[str, int], revision: int) -> None:
    result = await view.run(FillCart(view.customer, [Wanted(*line) for line in wanted.items()], revision))
    if isinstance(result, Refusal):
        raise problem_for(result)


async def fill_guest_cart(view: View, wanted: dict[str, int]) -> None:
    added = {sku for sku, quantity in wanted.items() if quantity}
    if unknown := added - (await view.products(added, "stale")).keys():
        raise problem_for(UnknownSku(short(min(unknown))))
    lines = {line.sku: line.quantity for line in view.guest_cart()} | wanted
    view.keep_guest_cart([Wanted(sku, quantity) for sku, quantity in lines.items() if quantity])


async def add(view: View) -> str:
    """Add the form's quantity of its product to the cart, once. Return the message for the visitor."""
    sku = view.form.get("product", "")
    line = Wanted(sku, parse_quantity(view.form.get(f"quantity:{sku}", "")))
    if not line.quantity:
        raise Problem(422, "InvalidField", "Enter a quantity of at least 1.")
    return await (add_for_customer if view.visitor else add_for_guest)(view, line, view.form_key.hex())


async def add_for_guest(view: View, line: Wanted, key: str) -> str:
    done = view.request.cookies.get(ADDITIONS, "").split("/")
    if key in done:
        return ADDED_BEFORE
    quantity = line.quantity + sum(one.quantity for one in view.guest_cart() if one.sku == line.sku)
    if quantity > QUANTITY_MAX:
        raise problem_for(InvalidField("quantity", f"must be 0 to {QUANTITY_MAX}"))
    await fill_guest_cart(view, {line.sku: quantity})
    view.cookies[ADDITIONS] = "/".join([*done, key][-ADDITIONS_KEPT:])
    return UPDATED


async def add_for_customer(view: View, line: Wanted, key: str) -> str:
    """Read the cart and write the sum. Try again if another tab has changed the cart in between.

    Each try has its own key. A repeated form gets the stored result of each, and so stops at the one that succeeded.
    """
    for number in range(ADDITION_TRIES_MAX):
        cart = await view.cart()
        quantity = line.quantity + sum(one.quantity for one in cart.lines if one.product.sku == line.sku)
        fill = FillCart(view.customer, [Wanted(line.sku, quantity)], cart.revision)
        result = await view.run(Once(view.customer, f"add-{key}-{number}", view.form_key, fill))
        if not isinstance(result, CartDiffers):
            break
    if isinstance(result, Refusal):
        raise problem_for(result)
    assert isinstance(result, CartChanged), result
    return UPDATED if result.revision > cart.revision else ADDED_BEFORE
