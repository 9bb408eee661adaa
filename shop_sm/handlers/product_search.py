"""Search the catalogue by words.

``str.casefold`` depends on the Unicode tables of the Python version. That is harmless in a query, but no command may
use this module.
"""

from __future__ import annotations

from collections.abc import Callable

from shop_sm.answers import ProductAnswer
from shop_sm.model.records import Product
from shop_sm.queries import ProductSearchQuery


def matcher(query: ProductSearchQuery) -> Callable[[str, Product | ProductAnswer], bool]:
    """Return a function that tells whether a SKU and its product match the query."""
    words = tuple(dict.fromkeys(query.search.casefold().split()))

    def matches(sku: str, product: Product | ProductAnswer) -> bool:
        text = f"{product.name} {sku}".casefold()
        for word in words:
            if word not in text:
                return False
        return not (query.is_on_sale and product.is_withdrawn)

    return matches
