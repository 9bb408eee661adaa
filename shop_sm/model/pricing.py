"""What an order costs: its goods, the tax on them, and shipping.

Tax is computed for each line and for shipping by itself and rounded half to even, so what stands on the lines sums to
the total, and what is owed for a cancelled piece is the difference of two such sums: nothing is lost between them.
"""

from __future__ import annotations

from collections.abc import Iterator

from shop_sm.limits import TAX_PPM_MAX

from .records import Cancellation, ChargedOrder, LargeOrder, Line, Order, Terms

PPM = TAX_PPM_MAX


def tax_minor(amount_minor: int, tax_ppm: int) -> int:
    """Half of a minor unit goes to the even neighbour."""
    whole, rest = divmod(amount_minor * tax_ppm, PPM)
    return whole + (2 * rest > PPM or (2 * rest == PPM and whole % 2))


def with_tax(amount_minor: int, tax_ppm: int) -> int:
    return amount_minor + tax_minor(amount_minor, tax_ppm)


def shipping_of(terms: Terms, goods_minor: int) -> int:
    """Before tax."""
    return 0 if 0 < terms.free_from_minor <= goods_minor else terms.shipping_minor


def shipping_of_rest(order: LargeOrder, left: list[int]) -> int:
    """Before tax: what shipping costs when ``left`` is all that is left of the lines.

    It is no more than was saved on the goods, so that an order never gets dearer by what is taken off it.
    """
    goods_minor = sum(line.price_minor * count for line, count in zip(order.lines, left, strict=True))
    if goods_minor >= order.free_from_minor:
        return 0
    saved_minor = order.total_minor - price_of(order.lines, left, order.tax_ppm, 0)
    most_minor = saved_minor * PPM // (PPM + order.tax_ppm)
    if with_tax(most_minor + 1, order.tax_ppm) <= saved_minor:  # its tax is rounded down
        most_minor += 1
    return min(most_minor, order.full_shipping_minor)


def price_of(lines: list[Line], units: list[int], tax_ppm: int, shipping_minor: int) -> int:
    """What ``units`` of the lines cost together with shipping."""
    goods = sum(with_tax(line.price_minor * count, tax_ppm) for line, count in zip(lines, units, strict=True))
    return goods + with_tax(shipping_minor, tax_ppm)


def units_left(order: Order) -> list[int]:
    """Of each line, what was ordered less what was cancelled."""
    units = [line.quantity for line in order.lines]
    for cancellation in cancellations_of(order):
        units = [left - gone for left, gone in zip(units, cancellation.units, strict=True)]
    return units


def lines_left(order: Order) -> Iterator[tuple[str, int]]:
    """Sku and units of the lines of which something is left."""
    if isinstance(order, ChargedOrder) and order.cancellations:
        pairs = zip(order.lines, units_left(order), strict=True)
        return ((line.sku, units) for line, units in pairs if units)
    return ((line.sku, line.quantity) for line in order.lines)


def cancellations_of(order: Order) -> list[Cancellation]:
    return order.cancellations if isinstance(order, ChargedOrder) else []


def total_of(order: Order) -> int:
    """What the order's total must be."""
    if isinstance(order, ChargedOrder):
        return price_of(order.lines, units_left(order), order.tax_ppm, order.shipping_minor)
    return sum(line.quantity * line.price_minor for line in order.lines)


def ordered_minor(order: Order) -> int:
    """The total as it was when the order was placed."""
    return order.total_minor + sum(cancellation.value_minor for cancellation in cancellations_of(order))


def paid_minor(order: Order) -> int:
    """What one pays, or has paid, for the order: what was cancelled before the payment is not in it."""
    return order.total_minor + sum(part.value_minor for part in cancellations_of(order) if part.is_owed)


def owed_for_parts(order: Order) -> int:
    """For parts that were cancelled after they were paid and are not refunded."""
    return sum(part.value_minor for part in cancellations_of(order) if part.is_owed and not part.refunded_ms)
