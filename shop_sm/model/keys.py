"""The key layout of the shop's records in the ordered key-value state.

    p <sku>                          Product            includes stock, so an order touches one key per line
    a <sku> 00 <reference>           Adjustment         a product's stock ledger shares one prefix
    q <sku>                          LastCount          present once the product's shelves have been counted
    h <sku>                          StockFigure        dates the last imported stock figure
    j <number>                       OrderFile          dates each imported file of orders
    y <order>                        OrderNote          whether the old shop has subtracted an open order's goods
    c <customer>                     Customer
    g <digest of a customer id>      customer id        the opaque ID that replaces a forgotten personal one
    n <name>                         customer id        keeps names unique
    o <order>                        Order              ascending order IDs append
    k <customer> 00 <position>       order id           a customer's orders, newest last
    s <status> <position>            order id           orders by status; includes placed orders from version 4
    u <due> <position>               order id           unpaid orders, earliest deadline first
    d <day> <currency>               Day                daily totals; the shop's totals are their sum
    r <reference>                    order id           the one order that a payment has paid
    t                                due, event, until  earliest payment deadline, next event number and earliest
                                                        reply expiry; saves two scans per command. From version 4, a
                                                        last byte says whether ``s`` has all placed orders
    m                                Counts
    w <customer>                     Login              a customer's credentials
    l <folded name>                  customer id        finds a login in any letter case; from version 2
    b <customer>                     Cart
    v <currency>                     Terms              tax and shipping settings
    i <customer> 00 <key>            CachedReply        the reply to a request with an idempotency key
    i 00 <guest>                     GuestCart          a copy of a guest's cookies, which expires like a reply
    x <until> <customer> 00 <key>    nothing            cached replies by expiry time
    e <number>                       Event              the change feed
    f <reader>                       number             the last event that a reader has processed

A position is (day, currency, sequence number). It is unique, sorts in accounting order, and comes from the ``Day``
record that the order updates anyway. There is no global order counter or grand total, because each would add a write
to every order.
"""

import hashlib

PRODUCT = b"p"
ADJUSTMENT = b"a"
LAST_COUNT = b"q"
STOCK_FIGURE = b"h"
ORDER_FILE = b"j"
ORDER_NOTE = b"y"
CUSTOMER = b"c"
FORMER_ID = b"g"
NAME = b"n"
ORDER = b"o"
CUSTOMER_ORDER = b"k"
STATUS_ORDER = b"s"
PLACED_ORDER = STATUS_ORDER + b"\0"
UNPAID = b"u"
DAY = b"d"
PAYMENT = b"r"
MOMENT = b"t"
COUNTS = b"m"
LOGIN = b"w"
LOGIN_NAME = b"l"
CART = b"b"
TERMS = b"v"
REPLY = b"i"
REPLY_UNTIL = b"x"
EVENT = b"e"
READER = b"f"

SEPARATOR = b"\0"
DUE_BYTES = 8
NEVER_DUE = b"\xff" * DUE_BYTES

DAY_BYTES = 2
NUMBER_BYTES = 4

IMPORTED_STOCK = "(import "
"""The start of the references of stock figures from imports. No client can choose it, and it sorts before theirs."""
RESTOCKED = "(order "
"""The start of the references under which the goods of imported orders return to stock."""
UNKNOWN_SKU_PREFIX = "no-sku-"
"""The start of the SKU that an import gives to an order line whose product it does not know."""
FORGOTTEN_PREFIX = "forgotten-"
"""The start of the opaque ID of a forgotten customer."""


def day_key(day: int, currency: str) -> bytes:
    return DAY + day.to_bytes(DAY_BYTES, "big") + currency.encode()


def position(day_key: bytes, number: int) -> bytes:
    return day_key[1:] + number.to_bytes(NUMBER_BYTES, "big")


def day_key_of(position: bytes) -> bytes:
    return DAY + position[:-NUMBER_BYTES]


def day_of(position: bytes) -> int:
    return int.from_bytes(position[:DAY_BYTES], "big")


def currency_of(position: bytes) -> str:
    return position[DAY_BYTES:-NUMBER_BYTES].decode()


def number_of(position: bytes) -> int:
    return int.from_bytes(position[-NUMBER_BYTES:], "big")


def split_day_key(key: bytes) -> tuple[int, str]:
    return int.from_bytes(key[1 : 1 + DAY_BYTES], "big"), key[1 + DAY_BYTES :].decode()


def due(at_ms: int) -> bytes:
    """Encode a deadline in milliseconds as big-endian bytes, so that keys sort by time."""
    return at_ms.to_bytes(DUE_BYTES, "big")


def customer_orders(customer: str) -> bytes:
    """Return the key prefix of a customer's order index."""
    return CUSTOMER_ORDER + customer.encode() + SEPARATOR


def former_id(customer: str) -> bytes:
    """Return the key by which the shop recognises a forgotten customer's ID without storing it."""
    return FORMER_ID + hashlib.sha256(customer.encode()).digest()


def adjustments(sku: str) -> bytes:
    """Return the key prefix of a product's stock ledger."""
    return ADJUSTMENT + sku.encode() + SEPARATOR


def last_count(sku: str) -> bytes:
    return LAST_COUNT + sku.encode()


def stock_figure(sku: str) -> bytes:
    return STOCK_FIGURE + sku.encode()


def order_file(number: int) -> bytes:
    return ORDER_FILE + number.to_bytes(DUE_BYTES, "big")


def order_note(order: str) -> bytes:
    return ORDER_NOTE + order.encode()


def imported_stock(number: int) -> str:
    """Return the reference of a product's stock figure from an import. The first has the number 1."""
    return f"{IMPORTED_STOCK}{number:06})"


def order_import(order: str) -> str:
    """Return the start of the references under which the imports of one order change the stock."""
    return f"{RESTOCKED}{hashlib.sha256(order.encode()).hexdigest()[:32]} "


def reply(customer: str, key: str) -> bytes:
    """Return the state key of the cached reply for a customer's idempotency key."""
    return REPLY + customer.encode() + SEPARATOR + key.encode()


def guest_cart(guest: str) -> bytes:
    """Return the state key of a guest's cart. No customer has an empty ID, so no cached reply has this key."""
    return reply("", guest)


def event(number: int) -> bytes:
    return EVENT + number.to_bytes(DUE_BYTES, "big")


def orders_at(status: int) -> bytes:
    """Return the key prefix of the index that lists the orders with a given status.

    Unpaid (``PLACED``) orders are listed here only from version 4 on; see ``CommandContext.unpaid_index``.
    """
    return STATUS_ORDER + bytes((status,))


def past(prefix: bytes) -> bytes:
    """Return the exclusive upper bound of the keys that start with ``prefix``, whose last byte must not be 0xff."""
    return prefix[:-1] + bytes((prefix[-1] + 1,))
