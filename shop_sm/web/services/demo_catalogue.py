"""The demo catalogue: tea and pottery."""

from shop_sm.answers import NotFound, Totals
from shop_sm.commands import AdjustStock, PutProduct, SetTerms
from shop_sm.queries import ProductQuery, TotalsQuery

from .retrying_client import RetryingShop

SOLD_IN = "EUR"
GOODS = (
    ("bowl-matcha", "Matcha bowl, sand", 3200, 14, "bowl-c9a27a"),
    ("genmaicha", "Genmaicha with roasted rice, 100\u00a0g", 890, 80, "bag-a8893c"),
    ("gyokuro", "Gyokuro, shaded for three weeks, 50\u00a0g", 2450, 12, "tin-1f5a45"),
    ("houji", "Hojicha, roasted over charcoal, 100\u00a0g", 940, 64, "bag-8a5433"),
    ("kyusu", "Side-handled teapot, brick clay", 5800, 3, "pot-a4502f"),
    ("matcha", "Matcha for every day, 40\u00a0g", 1690, 55, "tin-5f8a2f"),
    ("mug~blue", "Morning mug, lake blue", 2400, 18, "cup-3f6b86"),
    ("mug~moss", "Morning mug, moss", 2400, 9, "cup-5f7346"),
    ("mug~rust", "Morning mug, rust", 2400, 0, "cup-a85a3a"),
    ("oolong", "Oolong from the high mountains, 75\u00a0g", 1850, 31, "tin-3b5f7a"),
    ("pot-ink", "Teapot for two, ink glaze", 6400, 7, "pot-2e3f55"),
    ("sencha", "Sencha, first flush, 100\u00a0g", 1280, 120, "tin-2f6b4f"),
    ("tea-earl", "Earl Grey with real bergamot, 100\u00a0g", 990, 90, "tin-6b4a7a"),
    ("whisk", "Bamboo whisk, eighty tines", 1900, 26, "whisk-c2a25e"),
    ("white", "White tea, silver needles, 50\u00a0g", 2190, 0, "bag-9aa39a"),
)
"""The demo products, as (SKU, name, price in cents, initial stock, picture)."""


async def load_demo_catalogue(shop: RetryingShop, within_s: float = 30.0) -> None:
    """Create the demo products and their initial stock. Existing products keep any changes by the merchant."""
    totals = await shop.ask(TotalsQuery(), within_s=within_s)
    if isinstance(totals, Totals) and totals.product_count == 0:
        await shop.run(SetTerms(SOLD_IN, 190_000, 490, 5_000), within_s=within_s)
    for sku, name, price_minor, pieces, drawing in GOODS:
        if isinstance(await shop.ask(ProductQuery(sku), within_s=within_s), NotFound):
            await shop.run(PutProduct(sku, name, price_minor, SOLD_IN, f"/pictures/{drawing}.svg"), within_s=within_s)
        if pieces:
            await shop.run(AdjustStock(sku, pieces, "opening", "the first delivery"), within_s=within_s)
