"""The public pages of products. A family is a product's variants, such as ``mug``, ``mug~blue`` and ``mug~red``."""

from functools import partial

import msgspec
from starlette.responses import Response

from shop_sm import answers, queries
from shop_sm.limits import IDENTIFIER_CHARS_MAX, PAGE_MAX

from .request_handling import View
from .search import collect, find_products
from .wording import variant_names

PRODUCTS_A_PAGE = 24
READ_AT_ONCE = 100

type Variants = list[answers.ProductAnswer]


async def catalogue(view: View) -> Response:
    """Render a page of the catalogue or of search results. A search lists each variant separately."""
    if view.query("q").strip():
        found, after = await find_products(view, PRODUCTS_A_PAGE, is_public=True)
        shown = [[one] for one in found]
    else:
        shown, after = await collect(partial(families_after, view), view.query("after"), PRODUCTS_A_PAGE, is_whole=True)
    currencies = {one.currency for variants in shown for one in variants}
    return await view.page(
        "catalogue.html",
        products=[merge_variants(variants) for variants in shown],
        terms={currency: await terms_of(view, currency) for currency in sorted(currencies)},
        links=view.links("after", after),
    )


async def terms_of(view: View, currency: str) -> answers.TermsAnswer:
    return await view.ask(queries.TermsQuery(currency), answers.TermsAnswer, consistency="stale")


def family_of(sku: str) -> str:
    return sku.partition("~")[0]


async def families_after(view: View, begin: str, count: int) -> tuple[list[Variants], str]:
    """Return up to ``count`` whole families whose first variant on sale follows the SKU ``begin``, and the next cursor.

    One read covers a range of SKUs. A family can reach beyond it only if an end of the range starts with the family's
    name (``mug``), because ``~`` sorts after every other SKU character.
    """
    page = await view.ask(queries.ProductsQuery("", begin, READ_AT_ONCE), answers.ProductsPage, consistency="stale")
    parts: dict[str, Variants] = {}
    for product in page.products:
        if not product.is_withdrawn:
            parts.setdefault(family_of(product.sku), []).append(product)
    families: list[Variants] = []
    last_sku = begin
    for name, part in parts.items():
        if len(families) == count:
            return families, last_sku
        may_be_cut = begin.startswith(name) or page.next_after.startswith(name)
        whole = await variants_of(view, name) if may_be_cut else []
        if not whole or whole[0].sku > begin:
            families.append(whole or part)
        last_sku = part[0].sku
    return families, page.next_after


def merge_variants(variants: Variants) -> tuple[answers.ProductAnswer, bool]:
    """Merge variants (``mug~blue``, "Mug, blue") into one catalogue entry with their total stock and lowest price.

    Also return whether some variants cost more. The price of a sold-out variant counts only if all are sold out.
    """
    if len(variants) == 1:
        return variants[0], False
    first = max(variants, key=lambda one: one.on_hand)
    common_name, _ = variant_names(variants)
    name = common_name or first.name.rpartition(", ")[0] or first.name
    offered = [one for one in variants if one.on_hand] or variants
    prices = {one.price_minor for one in offered if one.currency == first.currency}
    on_hand = sum(one.on_hand for one in variants)
    return msgspec.structs.replace(first, name=name, on_hand=on_hand, price_minor=min(prices)), len(prices) > 1


async def product(view: View) -> Response:
    view.identify_guest()
    return await product_page(view, view.parameter("sku"))


async def product_page(view: View, sku: str, status: int = 200, trouble: str = "") -> Response:
    """Render the page of a product. Its form offers all variants, and ``sku`` is the selected one."""
    found = await view.ask(queries.ProductQuery(sku), answers.ProductAnswer, consistency="stale")
    variants = await variants_of(view, family_of(sku))
    common_name, choices = variant_names(variants)
    offered = variants or ([] if found.is_withdrawn else [found])
    currencies = sorted({one.currency for one in offered})
    return await view.page(
        "product.html",
        status,
        product=found,
        name=common_name or found.name,
        choices=choices,
        offered=offered,
        terms=[await terms_of(view, currency) for currency in currencies],
        trouble=trouble,
    )


async def variants_of(view: View, family: str) -> Variants:
    """Return a family's products on sale (``mug``, ``mug~blue``, ...), or an empty list if it has no variants."""
    if len(family) == IDENTIFIER_CHARS_MAX:  # no longer SKU exists
        return []
    page = await view.ask(queries.ProductsQuery(f"{family}~", "", PAGE_MAX), answers.ProductsPage, consistency="stale")
    if not page.products:
        return []
    plain = await view.ask(queries.ProductsQuery(family, "", 1), answers.ProductsPage, consistency="stale")
    members = [one for one in plain.products if one.sku == family] + page.products
    return [one for one in members if not one.is_withdrawn]
