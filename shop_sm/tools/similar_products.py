"""Find the products that an imported order line may be of, although it does not have their SKU."""

from collections.abc import Collection

from shop_sm.answers import ProductAnswer
from shop_sm.commands import PutProduct

from .csv_files.derived_skus import skus_by_name


class SimilarProducts:
    """An index of products by name, and by their SKU without letter case and leading zeros."""

    def __init__(self, products: Collection[ProductAnswer | PutProduct]) -> None:
        self._skus = {one.sku for one in products}
        self._by_name = skus_by_name(products)
        self._by_spelling: dict[str, list[str]] = {}
        for one in products:
            self._by_spelling.setdefault(loose_sku(one.sku), []).append(one.sku)

    def candidates(self, sku: str, name: str) -> list[str]:
        """Return the SKUs that a line may mean. There is none if its own is a product's, or for a custom line."""
        if sku in self._skus:
            return []
        return self._by_spelling.get(loose_sku(sku)) or self._by_name.get(name, [])


def loose_sku(sku: str) -> str:
    return sku.casefold().lstrip("0")
