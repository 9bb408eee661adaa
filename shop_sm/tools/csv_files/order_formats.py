"""The columns of order files: the shop's own, those of invoice lines, and those of Shopify's export."""

from __future__ import annotations

from .ignored_columns import HINTS
from .table import Format
from .translations import CURRENCY_HEADERS, CUSTOMER_ID_HEADERS, ORDER_HEADERS, translated

CHARGES = ("order_shipping", "order_tax", "order_discount", "order_refunded")
"""Amounts of the whole order. Without the prefix, a file's ``tax`` of one line would be taken for one of them."""
ORDER_AMOUNTS = (*CHARGES, "order_included_tax", "order_total", "outstanding")
NO_CHARGE = ("", "-", "\u2013")
ADDRESS = ("Name", "Company", "Address1", "Address2", "Zip", "City", "Province", "Country")

ORDER_TABLE = Format(
    "CSV",
    translated(
        {
            "order": "order|order id|order number|order no|invoice|invoice no|invoice number",
            "date": "date|order date|invoice date",
            "customer": f"{CUSTOMER_ID_HEADERS}|customer|customer email|email",
            "email": "customer email|email",
            "sku": "sku|stock code|product code|product id",
            "quantity": "quantity|qty",
            "price": "price|unit price",
            "total": "total|total amount|total price",
            "line_total": "line total",
            "order_total": "",
            "currency": CURRENCY_HEADERS,
            "status": "status|order status|post status",
            "product_name": "product_name|description",
            **{field: field for field in (*CHARGES, "ship_to", "order_included_tax")},
            "shipped": "shipped|shipped date|date shipped|shipped at|shipped on|Versanddatum",
        },
        ORDER_HEADERS,
    ),
    required=("order", "date", "sku", "quantity", "price|total|line_total|order_total"),
    foreign=dict.fromkeys(("Handle+Title", "Regular price+Type"), "the file has products; use `shop product import`"),
)
SHOPIFY_ORDERS = Format(
    "Shopify orders",
    {
        "order": "Name",
        "date": "Created at",
        "customer": "Email",
        "sku": "Lineitem sku",
        "quantity": "Lineitem quantity",
        "price": "Lineitem price",
        "currency": "Currency",
        "product_name": "Lineitem name",
        "order_shipping": "Shipping",
        "order_tax": "Taxes",
        "order_discount": "Discount Amount",
        "order_refunded": "Refunded Amount",
        "order_total": "Total",
        "payment": "Financial Status",
        "fulfilment": "Fulfillment Status",
        "shipped": "Lineitem fulfillment status",
        "fulfilled_at": "Fulfilled at",
        "cancelled": "Cancelled at|Canceled at",
        "outstanding": "Outstanding Balance",
        **{part: f"Shipping {part}" for part in ADDRESS},
    },
    required=("order", "date", "quantity", "price", "payment"),
)
LINE_AMOUNTS = ("price", "total", "line_total")
OF_LINE = ("sku", "quantity", *LINE_AMOUNTS, "product_name", "email", "shipped", "other_cells", *HINTS)
NUMBERS = ("quantity", *LINE_AMOUNTS, *ORDER_AMOUNTS)
