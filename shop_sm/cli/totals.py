"""``shop totals``: show the shop's sales, in total or by day."""

from replog.cli.kit import DEV_ENDPOINTS, AsJson, Endpoints, Timeout, WholeNumber, print_json, print_table, print_text

from .connection import collect, with_shop
from .output import counted, fields_of, present_list, terms_table, totals_table


def totals(
    *,
    by_day: bool = False,
    limit: WholeNumber = 1_000_000,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Show orders, units and revenue, and the tax and shipping settings of each currency.

    Units and revenue count orders that are paid and not cancelled.

    Example: `shop totals --by-day`

    Args:
        by_day: Show one row per day, oldest first.
        limit: The maximum number of rows to show.
    """
    if by_day:
        days, is_more = with_shop(endpoints, timeout, lambda shop: collect(shop.days(), limit))
        return present_list("days", days, totals_table(days, by_day=True), is_more=is_more, as_json=json)
    whole = with_shop(endpoints, timeout, lambda shop: shop.totals())
    if json:
        print_json(fields_of(whole))
    else:
        print_text(f"{counted(whole.product_count, 'product')}, {counted(whole.customer_count, 'customer')}")
        print_table(totals_table(whole.currencies, by_day=False))
        if whole.terms:
            print_table(terms_table(whole.terms))
    return 0
