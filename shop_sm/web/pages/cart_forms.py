"""The forms that change a cart, on the cart page and on a product's page.

"Add to cart" adds to what the cart holds by then. Its ``addition`` field is random, so a repeat adds once.
The cart's form sets quantities. Its ``seen:SKU`` fields hold the quantities shown, so it writes only what the visitor
has changed, and an outdated page is refused.
"""

from contextlib import suppress

from starlette.responses import Response

from replog.errors import CommandFailed
from shop_sm.answers import CachedReplies, ProductAnswer
from shop_sm.commands import FillCart, Once, Wanted
from shop_sm.limits import QUANTITY_MAX
from shop_sm.model.validation import short
from shop_sm.queries import CachedRepliesQuery, ProductQuery
from shop_sm.results import CartChanged, CartDiffers, InvalidField, Refusal, UnknownSku, decode_result
from shop_sm.web.forms import parse_hidden, parse_quantity
from shop_sm.web.problems import Problem

from .catalogue import product_page
from .request_handling import ADDITIONS, SignInFirst, View, problem_for
from .storefront import CART_DIFFERS, cart_page, unavailable_in
from .wording import obstacle_to_buying

ADDITIONS_KEPT = 10
TRIES_MAX = 5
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
    """Set the quantities that the visitor has changed. Try again if another request changes the cart in between."""
    form = view.form
    typed = fields_by_sku(form, "quantity:")
    if form.get("remove"):
        typed[form["remove"]] = "0"
    wanted = {sku: parse_quantity(text) for sku, text in typed.items()}
    seen = {sku: parse_hidden(text) for sku, text in fields_by_sku(form, "seen:").items()}
    changes = {sku: quantity for sku, quantity in wanted.items() if quantity != seen.get(sku)}
    for _ in range(TRIES_MAX):
        cart = await view.cart()
        if is_outdated(seen, changes, {line.product.sku: line.quantity for line in cart.lines}):
            raise Problem(409, "CartDiffers", CART_DIFFERS)
        if view.visitor is None:
            is_saved = not changes or await fill_guest_cart(view, changes, view.cookie(ADDITIONS))
        else:
            is_saved = await fill_customer_cart(view, changes, cart.revision)
        if is_saved:
            return UPDATED
    raise Problem(409, "CartDiffers", CART_DIFFERS)


def is_outdated(seen: dict[str, int], changes: dict[str, int], held: dict[str, int]) -> bool:
    """Return whether the cart, which has the quantities ``held``, contradicts a page that showed ``seen``.

    An earlier click on the same page is no contradiction. The page shows 1 tea, 1 mug and 1 cup. "Update cart" sets 3
    teas, and "Remove" takes the mug. "Check out" then finds the 3 teas that its form has too, and leaves the mug out.
    """
    if seen and not changes and seen.keys().isdisjoint(held):  # the cart has been ordered, or is another user's
        return True
    return any(held.get(sku, 0) not in (quantity, changes.get(sku, 0)) for sku, quantity in seen.items())


async def fill_customer_cart(view: View, wanted: dict[str, int], revision: int) -> bool:
    """Set quantities, and return False if another request has changed the cart first."""
    result = await view.run(FillCart(view.customer, [Wanted(*line) for line in wanted.items()], revision))
    if isinstance(result, CartDiffers):
        return False
    if isinstance(result, Refusal):
        raise problem_for(result)
    return True


async def fill_guest_cart(view: View, wanted: dict[str, int], additions: str) -> bool:
    """Set quantities, and return False if another request has changed the cart first."""
    added = {sku for sku, quantity in wanted.items() if quantity}
    if unknown := added - (await view.products(added, "stale")).keys():
        raise problem_for(UnknownSku(short(min(unknown))))
    lines = {line.sku: line.quantity for line in view.guest_cart()} | wanted
    kept = [Wanted(sku, quantity) for sku, quantity in lines.items() if quantity]
    return await view.change_guest_cart(kept, additions)


async def add(view: View) -> str:
    """Add the form's quantity of its product to the cart, once. Return the message for the visitor."""
    sku = view.form.get("product", "")
    line = Wanted(sku, parse_quantity(view.form.get("quantity", "")))
    if not line.quantity:
        raise Problem(422, "InvalidField", "Enter a quantity of at least 1.")
    product = await view.ask(ProductQuery(sku), ProductAnswer, consistency="stale")
    key = view.form_key.hex()
    if obstacle := obstacle_to_buying(product, line.quantity):
        if await was_added(view, key):  # while the product was still on sale
            return ADDED_BEFORE
        raise Problem(409, "OutOfStock", f"{obstacle} Nothing was added.")
    return await (add_for_customer if view.visitor else add_for_guest)(view, line, key)


async def was_added(view: View, key: str) -> bool:
    """Return whether the form with this idempotency key has already added its product."""
    if view.visitor is None:
        await view.restore_guest_cart("linearizable")
        return key in view.cookie(ADDITIONS).split("/")
    with suppress(CommandFailed):  # a node of release 0.14 lacks this query
        cached = await view.ask(CachedRepliesQuery(view.customer, keys_of_tries(key)), CachedReplies)
        return any(isinstance(decode_result(reply), CartChanged) for reply in cached.replies)
    return False


def keys_of_tries(key: str) -> list[str]:
    return [f"add-{key}-{number}" for number in range(TRIES_MAX)]


async def add_for_guest(view: View, line: Wanted, key: str) -> str:
    for _ in range(TRIES_MAX):
        done = view.cookie(ADDITIONS).split("/")
        if key in done:
            return ADDED_BEFORE
        quantity = line.quantity + sum(one.quantity for one in view.guest_cart() if one.sku == line.sku)
        if quantity > QUANTITY_MAX:
            raise problem_for(InvalidField("quantity", f"must be 0 to {QUANTITY_MAX}"))
        additions = "/".join([*done, key][-ADDITIONS_KEPT:])
        if await fill_guest_cart(view, {line.sku: quantity}, additions):
            return UPDATED
    raise Problem(409, "CartDiffers", CART_DIFFERS)


async def add_for_customer(view: View, line: Wanted, key: str) -> str:
    """Read the cart and write the sum. Try again if another tab has changed the cart in between.

    Each try has its own key. A repeated form gets the stored result of each, and so stops at the one that succeeded.
    """
    for key_of_try in keys_of_tries(key):
        cart = await view.cart()
        quantity = line.quantity + sum(one.quantity for one in cart.lines if one.product.sku == line.sku)
        fill = FillCart(view.customer, [Wanted(line.sku, quantity)], cart.revision)
        result = await view.run(Once(view.customer, key_of_try, view.form_key, fill))
        if not isinstance(result, CartDiffers):
            break
    if isinstance(result, Refusal):
        raise problem_for(result)
    assert isinstance(result, CartChanged), result
    return UPDATED if result.revision > cart.revision else ADDED_BEFORE
