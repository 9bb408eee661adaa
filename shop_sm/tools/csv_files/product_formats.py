"""The columns of product files: the shop's own, and those of Shopify's and WooCommerce's exports."""

import attrs

from .count_sheets import COUNTED, NOT_FOR_SALE, StockSheet, with_count_columns
from .flag_columns import PRODUCT_FLAGS
from .table import Format
from .translations import CURRENCY_HEADERS, PRODUCT_HEADERS, translated

PRODUCT_TABLE = Format(
    "CSV",
    {
        "sku": "sku|stock code|product code|item number",
        "name": "name|product name|title",
        "price": "price|unit price",
        "stock": "stock|on hand|inventory|quantity|qty",
        "currency": CURRENCY_HEADERS,
        "status": "status",
        "picture_url": "picture_url",
        "missing_units": "missing_units",
    },
    required=("sku", "name", "price"),
    foreign=dict.fromkeys(
        ("order+date", "Order ID+Order Date", "InvoiceNo", "Lineitem quantity"),
        "the file has orders; use `shop order import`, or name the columns of its products with --column",
    )
    | {"Handle+Title+SKU+COO": "the file is a stock sheet; book its stock figures with --counted-as REFERENCE"},
    if_incomplete="To change only some columns of products that the shop has, pass --update",
)
SHOPIFY_PRODUCTS = Format(
    "Shopify products",
    {
        "handle": "Handle|URL handle",
        "sku": "Variant SKU|SKU",
        "name": "Title",
        "price": "Variant Price|Price",
        "stock": "Variant Inventory Qty|Inventory quantity",
        "tracker": "Variant Inventory Tracker|Inventory tracker",
        "backorders": "Variant Inventory Policy|Continue selling when out of stock|Inventory policy",
        "currency": CURRENCY_HEADERS,
        "status": "Status",
        "published": "Published|Published on online store",
        "picture_url": "Variant Image|Variant image URL",
        "pictures": "Image Src|Product image URL",
        **{f"option{number}": f"Option{number} Value" for number in (1, 2, 3)},
    },
    required=("handle", "name", "price"),
    harmless=(
        r"^(option ?[123]|image|seo|google shopping|included|price /|compare at price|cost per|gift card|unit price .)"
        r"|^variant (compare at|grams|requires|taxable|weight|barcode|tax|fulfillment)|metafields|^weight|packed"
        r"|^(tags|type|vendor|charge tax|requires shipping)$"
    ),
)
LISTED_FIELDS = ("sku", "price", "stock")
SALE_DATES = {"sale_starts": "Date sale price starts", "sale_ends": "Date sale price ends"}
WOOCOMMERCE = Format(
    "WooCommerce products",
    translated(
        {
            "id": "ID",
            "type": "Type",
            "sku": "SKU",
            "name": "Name",
            "price": "Regular price",
            "sale_price": "Sale price",
            **SALE_DATES,
            "stock": "Stock",
            "currency": CURRENCY_HEADERS,
            "status": "Published",
            "picture_url": "Images",
            "parent": "Parent",
            "backorders": "Backorders allowed?",
        },
        PRODUCT_HEADERS,
    ),
    required=("type", "name", "price", "parent|sale_price"),
    added_later="[0-9:]",  # such as "Attribute 2 name" and "Meta: colour", in any language
    harmless=(
        rf"^(?!.*({PRODUCT_FLAGS.positive}|{PRODUCT_FLAGS.negative})).*[?]$"  # such as "In stock?", in any language
        r"|^(attribut|atribut|eigenschap|download|meta ?:|posi)|^(tags|categories)$"
        r"|download|descarga|télécharge|gering|niedrig|faible|bajo|bassa|lage |baix"  # limits, and the low stock amount
        r"|grundpreis"  # the price of a kilogram or a litre
    ),
)
WOOCOMMERCE_IN_PART = attrs.evolve(
    WOOCOMMERCE,
    required=("name", "price"),
    marker=WOOCOMMERCE.columns["price"],
    if_incomplete=PRODUCT_TABLE.if_incomplete,
)
"""An export with the columns that the merchant has chosen. A file that also fits a plain table is read as that."""
REGULAR_PRICE_TABLE = attrs.evolve(
    PRODUCT_TABLE,
    columns=translated(PRODUCT_TABLE.columns, {"price": "Regular price"}),
    marker="stock code|product code|item number|product name|title|on hand|inventory|quantity|qty|status",
)
"""A plain table with WooCommerce's header for the price, and with another header that WooCommerce does not write."""
SHEET_COLUMNS = "^(coo|hs code|bin name|incoming|committed|unavailable|available|option ?[123]|variant)"
SHOPIFY_AVAILABLE = StockSheet(
    "Shopify stock", SHOPIFY_PRODUCTS.columns, ("handle", "available"), harmless=SHEET_COLUMNS
)
FORMATS = (SHOPIFY_PRODUCTS, WOOCOMMERCE, SHOPIFY_AVAILABLE, PRODUCT_TABLE, REGULAR_PRICE_TABLE, WOOCOMMERCE_IN_PART)
UPDATE_FORMATS = (
    *FORMATS,
    attrs.evolve(REGULAR_PRICE_TABLE, required=("sku", "price")),
    attrs.evolve(WOOCOMMERCE_IN_PART, required=("sku", "price")),
    attrs.evolve(SHOPIFY_PRODUCTS, required=("handle", "sku", "price|stock")),
    attrs.evolve(
        PRODUCT_TABLE,
        columns=translated(PRODUCT_TABLE.columns, {field: SHOPIFY_PRODUCTS.columns[field] for field in LISTED_FIELDS}),
        required=("sku", "price|stock|name|status|picture_url"),
        if_incomplete="",
    ),
)
"""With ``--update``, a file of known products needs only the columns that change."""
COUNT_TABLE = attrs.evolve(PRODUCT_TABLE, columns=with_count_columns(PRODUCT_TABLE), if_incomplete="")
REGULAR_PRICE_COUNT = attrs.evolve(REGULAR_PRICE_TABLE, columns=with_count_columns(REGULAR_PRICE_TABLE))
COUNT_SHEET = attrs.evolve(COUNT_TABLE, required=("sku", "stock|counted"))
SHOPIFY_COUNT = attrs.evolve(SHOPIFY_PRODUCTS, columns=with_count_columns(SHOPIFY_PRODUCTS))
SHOPIFY_STOCK = StockSheet(
    "Shopify stock", SHOPIFY_COUNT.columns, ("handle", "stock|old_stock|counted|available"), harmless=SHEET_COLUMNS
)
WOOCOMMERCE_COUNT = attrs.evolve(WOOCOMMERCE, columns={**WOOCOMMERCE.columns, **COUNTED})
WOOCOMMERCE_COUNT_IN_PART = attrs.evolve(WOOCOMMERCE_IN_PART, columns=WOOCOMMERCE_COUNT.columns)
COUNT_FORMATS = (
    SHOPIFY_COUNT,
    WOOCOMMERCE_COUNT,
    COUNT_TABLE,
    REGULAR_PRICE_COUNT,
    WOOCOMMERCE_COUNT_IN_PART,
    SHOPIFY_STOCK,
    COUNT_SHEET,
)
"""The formats with names and prices come first, because only they can create products."""
COLUMN_FIELDS = (*PRODUCT_TABLE.columns, "sale_price", *SALE_DATES, *NOT_FOR_SALE, "old_stock")
"""The fields that ``--column`` may name."""
