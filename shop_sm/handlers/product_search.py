"""Search the catalogue by words."""

from collections.abc import Callable

from shop_sm.answers import ProductAnswer
from shop_sm.model.records import MarkedProduct, Product
from shop_sm.queries import ProductSearchQuery, ProductsToCountQuery

from .search_text import folded, folded_search


def matcher(query: ProductSearchQuery) -> Callable[[str, Product | ProductAnswer], bool]:
    """Return a function that tells whether a SKU and its product match the query."""
    words = tuple(dict.fromkeys(folded_search(query.search).split()))
    is_for_count = isinstance(query, ProductsToCountQuery)

    def matches(sku: str, product: Product | ProductAnswer) -> bool:
        if is_for_count and not needs_count(product):
            return False
        text = folded(f"{product.name} {sku}")
        for word in words:
            if word not in text:
                return False
        return not (query.is_on_sale and product.is_withdrawn)

    return matches


def needs_count(product: Product | ProductAnswer) -> bool:
    return product.needs_count if isinstance(product, ProductAnswer) else isinstance(product, MarkedProduct)
