"""The reasons for which an imported order's effect on a product's stock can be unknown.

A doubt marks the product as one to count. Cluster version 16 refused the order instead, so its slots replay with the
texts in ``REFUSALS``.
"""

import enum


class Doubt(enum.Enum):
    """A fact that the order's file leaves open."""

    PLACED_WITHOUT_ZONE = enum.auto()
    PLACED_AFTER_FIRST_FILE = enum.auto()
    CLOSED = enum.auto()
    EDITED = enum.auto()
    FIGURE_SAVED_AGAIN = enum.auto()
    COMMITTED = enum.auto()
    LEFT_NEAR_COUNT = enum.auto()
    PACKED_NEAR_COUNT = enum.auto()
    MAY_HAVE_LEFT = enum.auto()
    PARTLY_SHIPPED = enum.auto()
    MAY_BE_BACK = enum.auto()
    UNKNOWN_PRODUCT = enum.auto()


_COUNT_AGAIN = "count it again with `shop product import --counted-as`, and then import this same file"
_NEW_FIGURE = (
    "export the products again and import them with --update, or count them with `shop product import --counted-as`; "
    "then import this same file"
)
_EITHER_SIDE = f"before or after the stock of {{sku}} was exported; {_NEW_FIGURE}"
REFUSALS = {
    Doubt.PLACED_WITHOUT_ZONE: f"its date has no time zone, so it may have been placed {_EITHER_SIDE}",
    Doubt.PLACED_AFTER_FIRST_FILE: (
        f"it is newer than the orders that came with the products, so it may have been placed {_EITHER_SIDE}"
    ),
    Doubt.CLOSED: f"it may have been cancelled or reopened {_EITHER_SIDE}",
    Doubt.EDITED: f"its units may have been edited {_EITHER_SIDE}",
    Doubt.FIGURE_SAVED_AGAIN: (
        "it changed the stock of {sku} between two product files with the same figure, so the second may be "
        f"outdated; {_NEW_FIGURE}"
    ),
    Doubt.COMMITTED: f"it may or may not be among the committed units in the last count of {{sku}}; {_COUNT_AGAIN}",
    Doubt.LEFT_NEAR_COUNT: (
        "the file does not say whether all of {sku} left before or after its last count; write the date, time "
        f"and time zone at which it left in the column of shipments, such as shipped, or {_COUNT_AGAIN}"
    ),
    Doubt.MAY_HAVE_LEFT: (
        "the file does not say whether its goods have left; "
        "write yes or no for the whole order in the column of shipments, such as shipped"
    ),
    Doubt.PARTLY_SHIPPED: (
        "the file does not say how many of {sku} are left to pack; give the units that have left a row of "
        "their own with the date under shipped, or finish the order in the old shop, import it and count again"
    ),
    Doubt.UNKNOWN_PRODUCT: (
        "an open line has a missing or misspelled SKU, and may be of a counted product; "
        "fill in that product's SKU, or a new one if the shop does not stock it"
    ),
}
"""These texts are replies in stored slots, and never change."""


def refusal_of(doubts: list[tuple[str, Doubt]]) -> str:
    """Return why cluster version 16 refuses an order with these doubts about SKUs, or an empty string."""
    for sku, doubt in doubts:
        if doubt in REFUSALS:
            return REFUSALS[doubt].format(sku=sku)
    return ""
