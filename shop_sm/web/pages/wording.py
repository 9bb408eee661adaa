"""The pages' words for amounts, times, statuses and refusals."""

import datetime
from collections import Counter
from collections.abc import Mapping
from itertools import takewhile

from markupsafe import Markup

from shop_sm import results
from shop_sm.answers import LineAnswer, NotFound, OrderAnswer, ProductAnswer
from shop_sm.handlers.order_search import CREDIT_NOTE, RETURNED, STATUS_LABELS, main_label
from shop_sm.limits import ADJUSTMENT_MAX, QUANTITY_MAX
from shop_sm.model.bookings import prices_at_import
from shop_sm.model.money import format_money
from shop_sm.model.validation import normalize_name
from shop_sm.order_status import Action, Status
from shop_sm.web.problems import Problem

STATUS_WORDS = {
    Status.PLACED: "Awaiting payment",
    Status.PAID: "Paid",
    Status.SHIPPED: "Shipped",
    Status.DELIVERED: "Delivered",
    Status.CANCELLED: "Cancelled",
    Status.EXPIRED: "Expired",
    Status.REFUND_DUE: "Refund pending",
    Status.REFUNDED: "Refunded",
}
FILTERS = {STATUS_LABELS[status]: words for status, words in STATUS_WORDS.items()}
FILTERS |= {RETURNED: "Returned", CREDIT_NOTE: "Credit note"}
"""The words for each label of an order; see ``order_search.labels_of``."""
INVALID_FIELDS = {
    "sku": "A new SKU may have up to 64 letters, digits and . _ ~ : @ + -, and must start with a letter or a digit.",
    "name": "The name is too long.",
    "price_minor": "The price is too high.",
    "picture_url": "The image URL is too long.",
    "currency": "Enter a three-letter currency code, such as EUR.",
    "tax_ppm": "The tax rate must be between 0 and 100%.",
    "shipping_minor": "The shipping rate is too high.",
    "free_from_minor": "The free shipping threshold is too high.",
    "delta": f"The quantity must not be 0, and at most {ADJUSTMENT_MAX:,}.",
    "quantity": f"A cart holds at most {QUANTITY_MAX:,} of one product.",
    "reason": "The reason is too long.",
    "cart": "Your cart is full. Remove an item first.",
    "reference": "The form is incomplete. Reload the page and try again.",
}
"""The message for each command field that a form can get wrong. People never see the fields' own names."""


def money(minor: int, currency: str) -> str:
    """Format an amount with a currency symbol for EUR, USD and GBP, or with the currency code otherwise."""
    amount, _, code = format_money(abs(minor), currency).partition(" ")
    symbol = {"EUR": "€", "USD": "$", "GBP": "£"}.get(code)
    sign = "-" if minor < 0 else ""
    return f"{sign}{symbol}{amount}" if symbol else f"{sign}{amount} {code}"


def counted(count: int, noun: str) -> str:
    """Format a count with its noun: ``1 order``, ``1,200 orders``."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def moment(at_ms: int) -> Markup:
    """Render a time in UTC. The pages' script converts it to the browser's time zone."""
    at = datetime.datetime.fromtimestamp(at_ms // 1000, datetime.UTC)
    return Markup(f'<time datetime="{at.isoformat()}">{at.day} {at:%b %Y, %H:%M} UTC</time>')


def order_date(order: OrderAnswer) -> str:
    """Render when an order was placed. An imported order shows the date that its file gave, in every time zone."""
    if not order.is_imported:
        return moment(order.placed_ms)
    day = datetime.date(1970, 1, 1) + datetime.timedelta(days=order.booked_day)
    return f"{day.day} {day:%b %Y}"


def called(product: ProductAnswer) -> str:
    """Return a product's name for use as link text, or its SKU if the name has no visible characters."""
    return product.name if normalize_name(product.name) else product.sku


def line_name(line: LineAnswer, products: Mapping[str, ProductAnswer]) -> str:
    """Return the name of an order's line. An imported order's products need not be in the catalogue."""
    return line.name or (called(products[line.sku]) if line.sku in products else line.sku)


def customer_of(order: OrderAnswer) -> str:
    """Return the name of an order's customer. An import names a customer after the ID, so use the recipient's name."""
    recipient = order.ship_to.partition("\n")[0].strip()
    if not order.customer:
        return f"{recipient} (guest)" if recipient else "Guest"
    if order.customer_name.startswith(f"Customer {order.customer}"):
        return recipient or order.customer
    return order.customer_name or order.customer


def outage_of(problem: Problem) -> str:
    """Say which part of the shop has failed, for a ``Problem`` with the status 503 or 504."""
    if not problem.cause:
        return problem.detail
    return f"The shop's database is {'overloaded' if problem.code == 'Overloaded' else 'not answering'}."


def shortage(name: str, on_hand: int) -> str:
    return f"{name} has only {on_hand} left in stock." if on_hand else f"{name} is sold out."


def obstacle_to_buying(product: ProductAnswer, quantity: int) -> str:
    """Return why that many units of a product cannot be ordered, or an empty string."""
    if product.is_withdrawn:
        return f"{product.name} is no longer available."
    return shortage(product.name, product.on_hand) if product.on_hand < quantity else ""


def status_of(order: OrderAnswer) -> str:
    return FILTERS[main_label(order)]


def obstacle_to_return(order: OrderAnswer) -> str:
    """Return why the shop cannot record a return for an imported order, or an empty string."""
    prices = prices_at_import(order)
    obstacle = prices.obstacle_to_reducing() if prices else ""
    if not obstacle:
        return ""
    return (
        f"The shop cannot price a return of this order, because {obstacle}. Import a credit note, and adjust the stock."
    )


def variant_names(variants: list[ProductAnswer]) -> tuple[str, dict[str, str]]:
    """Split the names of variants into their common start and a distinct choice for each SKU.

    "Shirt, red, large" and "Shirt, blue, large" give "Shirt", "red, large" and "blue, large".
    """
    names = {one.sku: one.name.split(", ") for one in variants}
    common = [parts[0] for parts in takewhile(lambda parts: len(set(parts)) == 1, zip(*names.values(), strict=False))]
    choices = {sku: ", ".join(parts[len(common) :] or parts[-1:]) for sku, parts in names.items()}
    uses = Counter(choices.values())
    return ", ".join(common), {sku: text if uses[text] == 1 else f"{text} ({sku})" for sku, text in choices.items()}


def explain(refusal: results.Refusal | NotFound) -> str:
    """Return a refusal as a message for a shopper or a merchant."""
    match refusal:
        case results.InvalidField(field=field) if field in INVALID_FIELDS:
            return INVALID_FIELDS[field]
        case results.TransitionRefused(order=order, action=Action.SHIP_UNCHARGED):
            return f"The card for order {order} has not been charged yet: do not ship it."
        case results.TransitionRefused(order=order, action=Action.FORGET_ADDRESS):
            return f"Order {order} keeps its address until it is shipped or cancelled."
        case results.OrderChanged():
            return "This order has changed since the page was shown, so nothing was saved. Review it and try again."
        case results.TransitionRefused(order=order, status=status):
            return f"The status of order {order} is “{STATUS_WORDS[status]}”, so this is not possible."
        case results.UnitsDiffer(order=order, expected=expected):
            return f"Order {order} has changed and now has {counted(expected, 'item')}. Nothing was saved."
        case results.WrongAmount(expected_minor=minor, currency=currency):
            return f"The order total has changed to {money(minor, currency)}."
        case results.OutOfStock(on_hand=on_hand):
            return f"You cannot remove more than the {counted(on_hand, 'unit')} in stock."
        case results.ProductChanged():
            return "Someone else has changed this product, so nothing was saved. Review it and try again."
        case results.TermsDiffer(currency=currency):
            return f"The {currency} settings differ from those on your page, so nothing was saved. Review them below."
        case results.AdjustmentDiffers() | results.CancellationDiffers() | results.KeyReused():
            return "This form was already submitted with other values, so nothing was saved. Please enter them again."
        case results.NothingOwed():
            return "There is nothing left to refund."
        case results.AlreadyPaid():
            return "This order has already been paid."
    text = str(refusal)
    return f"{text[0].upper()}{text[1:]}."
