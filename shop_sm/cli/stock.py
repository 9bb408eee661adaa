"""``shop stock``: adjust stock levels and list products with low stock."""

from replog.cli.kit import DEV_ENDPOINTS, AsJson, Endpoints, Timeout, WholeNumber
from shop_sm.results import Refusal

from .connection import collect, with_shop
from .output import present, present_list, products_table


def adjust_stock(
    sku: str,
    delta: WholeNumber,
    *,
    reference: str,
    reason: str = "",
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Record goods received or lost.

    Example: `shop stock adjust tea-250 100 --reference delivery-1`

    Args:
        sku: The product ID.
        delta: The change in units, negative for lost goods.
        reference: An ID for this adjustment, such as a delivery note number. Each reference is applied only once.
        reason: A note for the stock ledger.
    """
    result = with_shop(endpoints, timeout, lambda shop: shop.adjust_stock(sku, delta, reference, reason))
    sentence = "" if isinstance(result, Refusal) else f"{sku}: {result.on_hand:,} on hand after {reference}"
    return present(result, sentence, is_refused=isinstance(result, Refusal), as_json=json)


def low_stock(
    at_most: WholeNumber = 5,
    *,
    limit: WholeNumber = 100,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """List products with few units on hand.

    Example: `shop stock low 10`

    Args:
        at_most: List products with this many units or fewer.
        limit: The maximum number of products to list.
    """
    products, is_more = with_shop(endpoints, timeout, lambda shop: collect(shop.low_stock(at_most), limit))
    return present_list("products", products, products_table(products), is_more=is_more, as_json=json)
