"""Search the catalogue by words."""

from collections.abc import Callable

from shop_sm.answers import ProductAnswer
from shop_sm.model.records import Product
from shop_sm.queries import ProductSearchQuery

from .search_text import folded, folded_search


def matcher(query: ProductSearchQuery) -> Callable[[str, Product | ProductAnswer], bool]:
    """Return a function that tells whether a SKU and its product match the query."""
    words = tuple(dict.fromkeys(folded_search(query.search).split()))

    def matches(sku: str, product: Product | ProductAnswer) -> bool:
        text = folded(f"{product.name} {sku}")
        for word in words:
            if word not in text:
                return False
        return not (query.is_on_sale and product.is_withdrawn)

    return matches
