"""Command handlers for carts, tax and shipping settings, checkout and shipping addresses."""

from replog.state_machine import State
from shop_sm.commands import CheckOut, FillCart, PlaceOrder, SetAddress, SetCart, SetTerms, Wanted
from shop_sm.limits import DAY_MINOR_MAX, LINES_MAX, QUANTITY_MAX, SHIP_TO_BYTES_MAX, TAX_PPM_MAX
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.pricing import ordered_minor, price_of, shipping_of
from shop_sm.model.records import Cart, ChargedOrder, LargeOrder, NamedOrder, Order, Terms
from shop_sm.model.validation import check_currency, identifier_refusal, is_identifier, price_limit, short
from shop_sm.order_status import Action, Status
from shop_sm.results import (
    AddressSet,
    AmountTooLarge,
    CartChanged,
    CartDiffers,
    InvalidField,
    OrderDiffers,
    PriceChanged,
    ProductChanged,
    SingleResult,
    TermsDiffer,
    TermsSet,
    TransitionRefused,
    UnknownOrder,
    UnknownSku,
)

from . import orders
from .catalogue import find_product

EMPTY_CART_RECORD = records.encode(Cart(0, {}))
NO_TERMS = records.encode(Terms())


def set_cart(state: State, command: SetCart) -> SingleResult:
    line = Wanted(command.sku, command.quantity)
    return fill_cart(state, FillCart(command.customer, [line], command.revision))


def fill_cart(state: State, command: FillCart) -> SingleResult:
    """Set quantities in a customer's cart. A cart reserves no stock, so availability is checked only at checkout."""
    customer = command.customer
    lines = command.lines
    if len(lines) > LINES_MAX:
        return InvalidField("lines", f"must be at most {LINES_MAX}")
    if not all(0 <= line.quantity <= QUANTITY_MAX for line in lines):
        return InvalidField("quantity", f"must be 0 to {QUANTITY_MAX}")
    if refusal := orders.check_buyer(state, customer):
        return refusal
    cart = cart_of(state, customer)
    quantities = dict(cart.quantities)
    for line in lines:
        if line.sku not in quantities and find_product(state, line.sku) is None:
            return UnknownSku(short(line.sku))
        quantities[line.sku] = line.quantity
    quantities = {sku: quantity for sku, quantity in quantities.items() if quantity}
    if quantities == cart.quantities:
        return CartChanged(cart.revision)
    if command.revision not in (-1, cart.revision):
        return CartDiffers(customer, cart.revision)
    if len(quantities) > LINES_MAX:
        return InvalidField("cart", f"holds at most {LINES_MAX} products")
    cart = Cart(cart.revision + 1, quantities)
    state.put(keys.CART + customer.encode(), records.encode(cart))
    return CartChanged(cart.revision)


def set_terms(state: State, command: SetTerms) -> SingleResult:
    refusal = check_currency(command.currency)
    if refusal is not None:
        return refusal
    if not 0 <= command.tax_ppm <= TAX_PPM_MAX:
        return InvalidField("tax_ppm", f"must be 0 to {TAX_PPM_MAX} parts per million")
    price_max = price_limit(state)
    if not 0 <= command.shipping_minor <= price_max:
        return InvalidField("shipping_minor", f"must be 0 to {price_max}")
    if not 0 <= command.free_from_minor <= DAY_MINOR_MAX:
        return InvalidField("free_from_minor", f"must be 0 to {DAY_MINOR_MAX}")
    key = keys.TERMS + command.currency.encode()
    terms = Terms(command.tax_ppm, command.shipping_minor, command.free_from_minor)
    if command.seen is not None and records.decode_terms(state.get(key, NO_TERMS)) not in (terms, Terms(*command.seen)):
        return TermsDiffer(command.currency)
    state.put(key, records.encode(terms))
    return TermsSet(command.currency)


def check_out(state: State, command: CheckOut, context: CommandContext) -> SingleResult:
    """Place an order with tax and shipping added, and empty the cart that it came from."""
    plain = PlaceOrder(command.order, command.customer, command.lines, 0, command.pay_within_ms)
    if not is_identifier(command.order):
        return identifier_refusal("order")
    stored = state.get(keys.ORDER + command.order.encode())
    if stored is not None:
        return repeat_check_out(state, command, plain, records.decode_order(stored))
    if len(command.ship_to.encode()) > SHIP_TO_BYTES_MAX:
        return InvalidField("ship_to", f"must be at most {SHIP_TO_BYTES_MAX} bytes of UTF-8")
    refusal = orders.check_order(state, plain)
    if refusal is not None:
        return refusal
    if command.is_whole_cart:
        revision = cart_of(state, command.customer).revision
        if revision != command.cart:
            return CartDiffers(command.customer, revision)
    basket = orders.fill_basket(state, command.lines)
    if not isinstance(basket, orders.Basket):
        return basket
    terms = records.decode_terms(state.get(keys.TERMS + basket.currency.encode(), NO_TERMS))
    shipping_minor = shipping_of(terms, basket.total_minor)
    total_minor = basket.total_minor + shipping_minor
    if terms.tax_ppm:
        units = [line.quantity for line in basket.lines]
        total_minor = price_of(basket.lines, units, terms.tax_ppm, shipping_minor)
    if total_minor > DAY_MINOR_MAX:
        return AmountTooLarge("the order's total", DAY_MINOR_MAX)
    if command.total_minor not in (-1, total_minor) or command.currency not in ("", basket.currency):
        return PriceChanged(command.order, total_minor, basket.currency)
    refusal = changed_product(command, basket)
    if refusal is not None:
        return refusal
    order = orders.new_order(plain, basket, context)
    is_large = command.keeps_terms and shipping_minor < terms.shipping_minor
    if terms.tax_ppm or shipping_minor or command.ship_to or is_large or command.keeps_names:
        kind: type[ChargedOrder]
        if command.keeps_names:
            kind = NamedOrder
        elif is_large:
            kind = LargeOrder
        else:
            kind = ChargedOrder
        order = records.as_record(kind, order)
        order.tax_ppm = terms.tax_ppm
        order.shipping_minor = shipping_minor
        order.total_minor = total_minor
        order.ship_to = command.ship_to
        if isinstance(order, LargeOrder) and is_large:
            order.free_from_minor = terms.free_from_minor
            order.full_shipping_minor = terms.shipping_minor
        if isinstance(order, NamedOrder):
            order.names = [product.name for product in basket.products.values()]
    result = orders.enter_order(state, command.order, order, basket, context)
    if command.cart:
        empty_cart(state, command)
    return result


def repeat_check_out(state: State, command: CheckOut, plain: PlaceOrder, order: Order) -> SingleResult:
    ship_to = records.address_of(order)
    is_same_price = command.total_minor in (-1, ordered_minor(order))
    is_same_currency = command.currency in ("", keys.currency_of(order.position))
    is_same_address = command.ship_to == ship_to or (not ship_to and orders.is_forgotten(state, order.customer))
    is_same = is_same_price and is_same_currency and is_same_address
    return orders.repeat_order(plain, order) if is_same else OrderDiffers(command.order)


def changed_product(command: CheckOut, basket: orders.Basket) -> ProductChanged | None:
    """Return a refusal for the first product that has changed since the customer saw it, or None."""
    for line, product, revision in zip(command.lines, basket.products.values(), command.revisions, strict=False):
        if revision != product.revision:
            return ProductChanged(line.sku, product.revision)
    return None


def set_address(state: State, command: SetAddress, context: CommandContext) -> SingleResult:
    if not command.ship_to.strip(" \t\r\n") or len(command.ship_to.encode()) > SHIP_TO_BYTES_MAX:
        return InvalidField("ship_to", f"must be 1 to {SHIP_TO_BYTES_MAX} bytes of UTF-8")
    order = orders.find_order(state, command.order)
    if order is None:
        return UnknownOrder(short(command.order))
    order = order if isinstance(order, ChargedOrder) else records.as_record(ChargedOrder, order)
    if order.ship_to != command.ship_to:
        if order.status not in (Status.PLACED, Status.PAID):
            return TransitionRefused(command.order, order.status, Action.SET_ADDRESS)
        order.ship_to = command.ship_to
        state.put(keys.ORDER + command.order.encode(), records.encode(order))
        context.emit(state, "order.address_changed", command.order, order.customer)
    return AddressSet(command.order)


def cart_of(state: State, customer: str) -> Cart:
    return records.decode_cart(state.get(keys.CART + customer.encode(), EMPTY_CART_RECORD))


def empty_cart(state: State, command: CheckOut) -> None:
    cart = cart_of(state, command.customer)
    if cart.revision == command.cart and cart.quantities:
        state.put(keys.CART + command.customer.encode(), records.encode(Cart(cart.revision + 1, {})))
