"""Query handlers that look up a single product, order, customer or cart."""

import msgspec

from replog.state_machine import StateView
from shop_sm.answers import (
    CancellationAnswer,
    CartAnswer,
    CartLine,
    CustomerAnswer,
    InvalidQuery,
    LineAnswer,
    LoginAnswer,
    NotFound,
    OrderAnswer,
    ProductAnswer,
    StockAnswer,
    TermsAnswer,
)
from shop_sm.commands import Wanted
from shop_sm.limits import LINES_MAX, QUANTITY_MAX
from shop_sm.model import keys, records
from shop_sm.model.pricing import imported_prices, price_of, shipping_of, units_left
from shop_sm.model.records import (
    Cart,
    ChargedOrder,
    ImportedOrder,
    Line,
    NamedOrder,
    Order,
    Product,
    Terms,
    TrackedImport,
    TrackedOrder,
    TriedOrder,
)
from shop_sm.model.validation import check_name, may_be_stored, short
from shop_sm.queries import CartQuery, CustomerQuery, LoginQuery

from .accounts import login_name_key


def find_product(view: StateView, sku: str) -> Product | None:
    stored = view.get(keys.PRODUCT + sku.encode()) if may_be_stored(sku) else None
    return None if stored is None else records.decode_product(stored)


def product_answer(sku: str, product: Product) -> ProductAnswer:
    return ProductAnswer(
        sku,
        product.name,
        product.picture_url,
        product.price_minor,
        product.currency,
        product.revision,
        product.is_withdrawn,
        product.on_hand,
        product.reserved,
        product.sold,
        product.received,
        records.shortage_of(product),
        isinstance(product, records.MarkedProduct),
    )


def stock_answer(sku: str, product: Product) -> StockAnswer:
    return StockAnswer(
        sku, product.on_hand, product.reserved, product.sold, product.received, records.shortage_of(product)
    )


def find_order(view: StateView, order_id: str) -> OrderAnswer | NotFound:
    stored = view.get(keys.ORDER + order_id.encode()) if may_be_stored(order_id) else None
    if stored is None:
        return NotFound("order", short(order_id))
    return order_answer(view, order_id, records.decode_order(stored))


def order_answer(view: StateView, order_id: str, order: Order) -> OrderAnswer:
    customer = view.get(keys.CUSTOMER + order.customer.encode())
    answer = OrderAnswer(
        order_id,
        order.customer,
        line_answers(order),
        order.total_minor,
        keys.currency_of(order.position),
        order.units,
        order.status,
        keys.day_of(order.position),
        order.placed_ms,
        order.placed_ms + order.pay_within_ms,
        order.payment,
        order.paid_ms,
        order.shipped_ms,
        order.delivered_ms,
        order.closed_ms,
        order.refunded_ms,
        *charges_of(order),
        order.tried if isinstance(order, TriedOrder) else [],
        is_imported=order.booked_day != 0,
        customer_name="" if customer is None else records.decode_customer(customer).name,
    )
    if isinstance(order, TrackedOrder | TrackedImport):
        refunds = {part: refund.state for part, refund in order.card.refunds.items()}
        answer = msgspec.structs.replace(answer, capture=order.card.capture, card_refunds=refunds)
    if isinstance(order, TrackedImport):
        answer = msgspec.structs.replace(
            answer,
            shipped_units=order.shipped_units,
            included_tax_minor=order.included_tax_minor,
            left_by_ms=order.left_by_ms,
        )
    if not isinstance(order, ImportedOrder):
        return answer
    tax_minor, discount_minor = order.tax_minor, order.discount_minor
    if order.cancellations:
        tax_minor, discount_minor = imported_prices(order).charges(units_left(order))
    return msgspec.structs.replace(
        answer,
        tax_minor=tax_minor,
        discount_minor=discount_minor,
        returned_tax_minor=order.tax_minor - tax_minor,
        returned_discount_minor=order.discount_minor - discount_minor,
        refunded_before_minor=order.refunded_minor,
        utc_offset_min=order.utc_offset_min,
        imported_status=order.imported_status,
        is_delivery_assumed=order.is_delivery_assumed,
    )


def line_answers(order: Order) -> list[LineAnswer]:
    names = (order.names if isinstance(order, NamedOrder) else []) or [""] * len(order.lines)
    pairs = zip(order.lines, names, strict=True)
    return [LineAnswer(line.sku, line.quantity, line.price_minor, name) for line, name in pairs]


def charges_of(order: Order) -> tuple[int, int, int, list[CancellationAnswer], str]:
    """Return an order's tax rate, tax, shipping charge, partial cancellations and shipping address."""
    if not isinstance(order, ChargedOrder):
        return 0, 0, 0, [], ""
    goods = sum(line.price_minor * units for line, units in zip(order.lines, units_left(order), strict=True))
    cancellations = [
        CancellationAnswer(one.reference, one.units, one.value_minor, one.at_ms, one.is_owed, one.refunded_ms)
        for one in order.cancellations
    ]
    tax_minor = order.total_minor - goods - order.shipping_minor
    return order.tax_ppm, tax_minor, order.shipping_minor, cancellations, order.ship_to


def find_customer(view: StateView, query: CustomerQuery | LoginQuery) -> CustomerAnswer | NotFound:
    """Find a customer by ID or, if the ID is empty, by name."""
    customer = query.customer
    if not customer and check_name(query.name) is None:
        by_exact_name = view.get(keys.NAME + query.name.encode())
        customer_id = by_exact_name or view.get(login_name_key(query.name), b"")
        customer = customer_id.decode()
    stored = view.get(keys.CUSTOMER + customer.encode()) if may_be_stored(customer) else None
    if stored is None:
        return NotFound("customer", short(query.customer or query.name))
    record = records.decode_customer(stored)
    return CustomerAnswer(customer, record.name, record.registered_ms)


def find_login(view: StateView, query: LoginQuery) -> LoginAnswer | NotFound:
    customer = find_customer(view, query)
    if isinstance(customer, NotFound):
        return customer
    stored = view.get(keys.LOGIN + customer.customer.encode())
    if stored is None:
        return NotFound("login of customer", customer.customer)
    login = records.decode_login(stored)
    ended = list(records.ended_sessions(login))
    return LoginAnswer(customer.customer, customer.name, login.password_hash, login.is_merchant, login.epoch, ended)


def cart_answer(view: StateView, query: CartQuery) -> CartAnswer | InvalidQuery:
    """Price a customer's stored cart, or the lines given in the query. Unknown products are omitted."""
    if len(query.lines) > LINES_MAX or not all(0 < line.quantity <= QUANTITY_MAX for line in query.lines):
        return InvalidQuery("lines", f"must be at most {LINES_MAX}, of 1 to {QUANTITY_MAX} each")
    cart = Cart(0, {line.sku: line.quantity for line in query.lines})
    if query.customer:
        stored = view.get(keys.CART + query.customer.encode()) if may_be_stored(query.customer) else None
        cart = Cart(0, {}) if stored is None else records.decode_cart(stored)
    return priced(view, cart.revision, [Wanted(sku, quantity) for sku, quantity in cart.quantities.items()])


def find_terms(view: StateView, currency: str) -> Terms:
    stored = view.get(keys.TERMS + currency.encode()) if may_be_stored(currency) else None
    return Terms() if stored is None else records.decode_terms(stored)


def terms_answer(view: StateView, currency: str) -> TermsAnswer:
    terms = find_terms(view, currency)
    return TermsAnswer(short(currency), terms.tax_ppm, terms.shipping_minor, terms.free_from_minor)


def priced(view: StateView, revision: int, wanted: list[Wanted]) -> CartAnswer:
    """Compute the price of ``wanted`` at checkout, including tax and shipping."""
    found = [(find_product(view, one.sku), one) for one in wanted]
    lines = [CartLine(product_answer(one.sku, product), one.quantity) for product, one in found if product is not None]
    if not lines or any(line.product.currency != lines[0].product.currency for line in lines):
        return CartAnswer(revision, lines, "", 0, 0, 0, 0, 0)
    currency = lines[0].product.currency
    terms = find_terms(view, currency)
    goods_minor = sum(line.product.price_minor * line.quantity for line in lines)
    shipping_minor = shipping_of(terms, goods_minor)
    order_lines = [Line(line.product.sku, line.quantity, line.product.price_minor) for line in lines]
    total_minor = price_of(order_lines, [line.quantity for line in lines], terms.tax_ppm, shipping_minor)
    tax_minor = total_minor - goods_minor - shipping_minor
    return CartAnswer(revision, lines, currency, goods_minor, terms.tax_ppm, tax_minor, shipping_minor, total_minor)
