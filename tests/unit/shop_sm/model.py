"""A reference model of the shop in plain Python dictionaries, without keys, records, indexes or encoding.

It follows the rules in ``shop_sm/README.md`` and shares only the command and result classes with ``shop_sm``, so that
shared code cannot give both the same bug.
"""

from dataclasses import dataclass, field
from fractions import Fraction

import msgspec

from shop_sm import commands as c
from shop_sm import results as r
from shop_sm.order_status import Status

GOODS_ARE_SOLD = {Status.PAID, Status.SHIPPED, Status.DELIVERED}
STEPS = {
    (c.ShipOrder, Status.PAID): Status.SHIPPED,
    (c.DeliverOrder, Status.SHIPPED): Status.DELIVERED,
    (c.CancelOrder, Status.PLACED): Status.CANCELLED,
    (c.CancelOrder, Status.PAID): Status.REFUND_DUE,
    (c.RefundOrder, Status.REFUND_DUE): Status.REFUNDED,
}
PARTS_BEFORE = {Status.PLACED, Status.PAID}
SENT = {Status.SHIPPED, Status.DELIVERED}
DAY_MS = 86_400_000
VERBS = {c.ShipOrder: "ship", c.DeliverOrder: "deliver", c.CancelOrder: "cancel", c.RefundOrder: "refund"}


@dataclass
class ModelProduct:
    content: tuple[str, str, int, str]
    revision: int = 1
    is_withdrawn: bool = False
    received: int = 0


@dataclass
class ModelPart:
    """A partial cancellation in the model: the cancelled units by SKU, and the result that was returned."""

    units: dict[str, int]
    answer: r.LinesCancelled
    refund: r.LinesRefunded | None = None


@dataclass
class ModelOrder:
    placed: c.PlaceOrder
    day: int
    number: int
    currency: str
    total: int
    units: int
    placed_ms: int
    status: Status = Status.PLACED
    payment: str = ""
    payment_ms: int = 0
    is_in_time: bool = True
    prices: dict[str, int] = field(default_factory=dict)
    tax: Fraction = Fraction(0)
    shipping: int = 0
    free_from: int = 0
    full_shipping: int = 0
    shipped_ms: int = 0
    tried: set[str] = field(default_factory=set)
    parts: dict[str, ModelPart] = field(default_factory=dict)

    def left(self, sku: str) -> int:
        ordered = sum(line.quantity for line in self.placed.lines if line.sku == sku)
        return ordered - sum(part.units.get(sku, 0) for part in self.parts.values())

    def price(self) -> int:
        """Return the price of the remaining units. ``round`` rounds half to even."""
        amounts = [self.left(sku) * price for sku, price in self.prices.items()] + [self.shipping]
        return sum(amount + round(amount * self.tax) for amount in amounts)

    def charge_shipping(self, most: int) -> None:
        """Charge shipping after the order loses free shipping, keeping its price at or below ``most``."""
        if sum(self.left(sku) * price for sku, price in self.prices.items()) < self.free_from:
            self.shipping = self.full_shipping
            while self.price() > most:
                self.shipping -= 1

    def due(self) -> int:
        """Return the amount payable, excluding parts cancelled before payment."""
        return self.price() + sum(part.answer.value_minor for part in self.parts.values() if part.answer.is_owed)

    @property
    def due_ms(self) -> int:
        return self.placed_ms + self.placed.pay_within_ms


@dataclass
class ModelShop:
    """The reference model. It recomputes stock on demand as units received minus units held by orders."""

    products: dict[str, ModelProduct] = field(default_factory=dict)
    adjustments: dict[tuple[str, str], tuple[int, int]] = field(default_factory=dict)
    customers: dict[str, str] = field(default_factory=dict)
    orders: dict[str, ModelOrder] = field(default_factory=dict)
    now_ms: int = 0
    version: int = 1
    carts: dict[str, dict[str, int]] = field(default_factory=dict)
    cart_revisions: dict[str, int] = field(default_factory=dict)
    terms: dict[str, c.SetTerms] = field(default_factory=dict)
    replies: dict[tuple[str, str], tuple[int, bytes, r.SingleResult]] = field(default_factory=dict)

    def do(self, command: c.Command, now_ms: int) -> r.Result:
        self.now_ms = now_ms
        self.expire(4 if self.version == 1 else len(self.orders))
        if isinstance(command, c.Batch):
            return r.BatchDone([self.single(one) for one in command.commands])
        if isinstance(command, c.Once):
            return self.once(command)
        return self.single(command)

    def single(self, command: c.SingleCommand) -> r.SingleResult:
        if isinstance(command, c.PutProduct):
            return self.put_product(command)
        if isinstance(command, c.WithdrawProduct):
            return self.withdraw(command)
        if isinstance(command, c.AdjustStock):
            return self.adjust(command)
        if isinstance(command, c.RegisterCustomer):
            return self.register(command)
        if isinstance(command, c.PlaceOrder):
            return self.place(command)
        if isinstance(command, c.PayOrder):
            return self.pay(command)
        if isinstance(command, c.TryPayment):
            return self.try_payment(command)
        if isinstance(command, c.ExpireOrders):
            return r.OrdersExpired(self.expire(command.orders_max), bool(self.overdue()))
        if isinstance(command, c.CheckOut):
            return self.check_out(command)
        if isinstance(command, c.SetCart):
            line = c.Wanted(command.sku, command.quantity)
            return self.fill_cart(c.FillCart(command.customer, [line], command.revision))
        if isinstance(command, c.FillCart):
            return self.fill_cart(command)
        if isinstance(command, c.CancelLines | c.ReturnLines):
            return self.cancel_lines(command)
        if isinstance(command, c.RefundLines):
            return self.refund_lines(command)
        if isinstance(command, c.SetTerms):
            return self.set_terms(command)
        return self.step(command)

    def set_terms(self, command: c.SetTerms) -> r.SingleResult:
        before, wanted = (
            (terms.tax_ppm, terms.shipping_minor, terms.free_from_minor)
            for terms in (self.terms.get(command.currency, c.SetTerms(command.currency, 0)), command)
        )
        if command.seen is not None and before not in (wanted, command.seen):
            return r.TermsDiffer(command.currency)
        self.terms[command.currency] = command
        return r.TermsSet(command.currency)

    def once(self, command: c.Once) -> r.SingleResult:
        at_ms, request, result = self.replies.get((command.customer, command.key), (-DAY_MS, b"", None))
        if result is None or self.now_ms >= at_ms + DAY_MS:
            result = self.single(command.command)
            self.replies[command.customer, command.key] = (self.now_ms, command.request, result)
            return result
        return result if request == command.request else r.KeyReused(command.key)

    def fill_cart(self, command: c.FillCart) -> r.SingleResult:
        if command.customer not in self.customers:
            return r.UnknownCustomer(command.customer)
        for line in command.lines:
            if line.sku not in self.products:
                return r.UnknownSku(line.sku)
        cart = self.carts.setdefault(command.customer, {})
        if any(cart.get(line.sku, 0) != line.quantity for line in command.lines):
            revision = self.cart_revisions.get(command.customer, 0)
            if command.revision not in (-1, revision):
                return r.CartDiffers(command.customer, revision)
            cart.update({line.sku: line.quantity for line in command.lines})
            self.cart_revisions[command.customer] = revision + 1
        return r.CartChanged(self.cart_revisions.get(command.customer, 0))

    def check_out(self, command: c.CheckOut) -> r.SingleResult:
        plain = c.PlaceOrder(command.order, command.customer, command.lines, 0, command.pay_within_ms)
        known = self.orders.get(command.order)
        if known is not None:
            is_same_price = command.total_minor in (-1, known.total) and command.currency in ("", known.currency)
            is_same = known.placed == plain and is_same_price
            return self.placed(known) if is_same else r.OrderDiffers(command.order)
        revision = self.cart_revisions.get(command.customer, 0)
        if command.is_whole_cart and command.customer in self.customers and revision != command.cart:
            return r.CartDiffers(command.customer, revision)
        result = self.place(plain)
        if not isinstance(result, r.OrderPlaced):
            return result
        order = self.orders[command.order]
        terms = self.terms.get(order.currency, c.SetTerms(order.currency, 0))
        order.tax = Fraction(terms.tax_ppm, 10**6)
        is_free = terms.free_from_minor and order.total >= terms.free_from_minor
        order.shipping = 0 if is_free else terms.shipping_minor
        order.total = order.price()
        if command.keeps_terms and is_free:
            order.free_from, order.full_shipping = terms.free_from_minor, terms.shipping_minor
        if command.total_minor not in (-1, order.total) or command.currency not in ("", order.currency):
            del self.orders[command.order]
            return r.PriceChanged(command.order, order.total, order.currency)
        for line, revision in zip(command.lines, command.revisions, strict=False):
            if revision != self.products[line.sku].revision:
                del self.orders[command.order]
                return r.ProductChanged(line.sku, self.products[line.sku].revision)
        if command.cart and command.cart == self.cart_revisions.get(command.customer) and self.cart(command.customer):
            self.carts[command.customer] = {}
            self.cart_revisions[command.customer] += 1
        return self.placed(order)

    def cart(self, customer: str) -> dict[str, int]:
        return {sku: quantity for sku, quantity in self.carts.get(customer, {}).items() if quantity}

    def cancel_lines(self, command: c.CancelLines | c.ReturnLines) -> r.SingleResult:
        order = self.orders.get(command.order)
        if order is None:
            return r.UnknownOrder(command.order)
        units: dict[str, int] = {}
        for line in command.lines:
            if line.sku not in order.prices:
                return r.UnknownSku(line.sku)
            if line.sku in units:
                return r.DuplicateSku(line.sku)
            units[line.sku] = line.quantity
        done = order.parts.get(command.reference)
        is_return = isinstance(command, c.ReturnLines)
        if done is not None:
            was_return = 0 < order.shipped_ms < done.answer.at_ms
            was_cancelled = not order.shipped_ms or done.answer.at_ms < order.shipped_ms
            is_other = command.tells_kinds and (was_cancelled if is_return else was_return)
            if done.units != units or is_other:
                return r.CancellationDiffers(command.order, command.reference)
            return done.answer
        if is_return != (order.status in SENT) or (order.status not in PARTS_BEFORE | SENT):
            return r.TransitionRefused(command.order, order.status, "take back" if is_return else "cancel")
        stands = sum(map(order.left, order.prices))
        if isinstance(command, c.ReturnLines) and command.units not in (-1, stands):
            return r.UnitsDiffer(command.order, command.units, stands)
        left = {sku: order.left(sku) - units.get(sku, 0) for sku in order.prices}
        if min(left.values()) < 0:
            return r.InvalidField("lines", "cancel more than is left of the order")
        if not is_return and not any(left.values()):
            return r.InvalidField("lines", "leave nothing of the order; cancel the whole of it")
        before = order.price()
        answer = r.LinesCancelled(
            command.order, command.reference, 0, 0, order.status is not Status.PLACED, self.now_ms
        )
        order.parts[command.reference] = part = ModelPart(units, answer)
        if not is_return:
            order.charge_shipping(before)
        value = before - order.price()
        part.answer = msgspec.structs.replace(answer, value_minor=value, total_minor=order.price())
        return part.answer

    def refund_lines(self, command: c.RefundLines) -> r.SingleResult:
        order = self.orders.get(command.order)
        if order is None:
            return r.UnknownOrder(command.order)
        part = order.parts.get(command.reference)
        if part is None or not part.answer.is_owed:
            return r.NothingOwed(command.order, command.reference)
        if part.refund is None:
            part.refund = r.LinesRefunded(command.order, command.reference, part.answer.value_minor, self.now_ms)
        return part.refund

    def put_product(self, command: c.PutProduct) -> r.SingleResult:
        if not 0 <= command.price_minor <= 10**9:
            return r.InvalidField("price_minor", "must be 0 to 1000000000")
        content = (command.name, command.picture_url, command.price_minor, command.currency)
        product = self.products.get(command.sku)
        if product is None:
            self.products[command.sku] = ModelProduct(content)
            return r.ProductStored(command.sku, 1)
        is_withdrawn = product.is_withdrawn and command.keeps_withdrawn
        if (product.content, product.is_withdrawn) != (content, is_withdrawn):
            product.content, product.is_withdrawn = content, is_withdrawn
            product.revision += 1
        return r.ProductStored(command.sku, product.revision)

    def withdraw(self, command: c.WithdrawProduct) -> r.SingleResult:
        product = self.products.get(command.sku)
        if product is None:
            return r.UnknownSku(command.sku)
        if not product.is_withdrawn:
            if command.revision not in (-1, product.revision):
                return r.ProductChanged(command.sku, product.revision)
            product.is_withdrawn = True
            product.revision += 1
        return r.ProductStored(command.sku, product.revision)

    def adjust(self, command: c.AdjustStock) -> r.SingleResult:
        product = self.products.get(command.sku)
        if product is None:
            return r.UnknownSku(command.sku)
        booked = self.adjustments.get((command.sku, command.reference))
        if booked is not None:
            if booked[0] != command.delta:
                return r.AdjustmentDiffers(command.sku, command.reference, booked[0])
            return r.StockAdjusted(command.sku, booked[1])
        if self.on_hand(command.sku) + command.delta < 0:
            return r.OutOfStock(command.sku, -command.delta, self.on_hand(command.sku))
        product.received += command.delta
        self.adjustments[command.sku, command.reference] = (command.delta, self.on_hand(command.sku))
        return r.StockAdjusted(command.sku, self.on_hand(command.sku))

    def register(self, command: c.RegisterCustomer) -> r.SingleResult:
        known = self.customers.get(command.customer)
        if known is not None and known != command.name:
            return r.CustomerDiffers(command.customer, known)
        if known is None and command.name in self.customers.values():
            return r.NameTaken(command.name)
        self.customers[command.customer] = command.name
        return r.CustomerRegistered(command.customer)

    def place(self, command: c.PlaceOrder) -> r.SingleResult:
        known = self.orders.get(command.order)
        if known is not None:
            return self.placed(known) if known.placed == command else r.OrderDiffers(command.order)
        if not command.lines:
            return r.InvalidField("lines", "must be 1 to 100")
        if command.customer not in self.customers:
            return r.UnknownCustomer(command.customer)
        seen: list[str] = []
        currency = ""
        for line in command.lines:
            refusal = self.check_line(line, seen, currency)
            if refusal is not None:
                return refusal
            seen.append(line.sku)
            currency = self.products[line.sku].content[3]
        day = command.booked_day or self.now_ms // 86_400_000
        number = sum((order.day, order.currency) == (day, currency) for order in self.orders.values())
        order = ModelOrder(
            placed=command,
            day=day,
            number=number,
            currency=currency,
            total=sum(line.quantity * self.products[line.sku].content[2] for line in command.lines),
            units=sum(line.quantity for line in command.lines),
            placed_ms=self.now_ms,
            prices={line.sku: self.products[line.sku].content[2] for line in command.lines},
        )
        self.orders[command.order] = order
        return self.placed(order)

    def check_line(self, line: c.Wanted, seen: list[str], currency: str) -> r.SingleResult | None:
        product = self.products.get(line.sku)
        if not 1 <= line.quantity <= 10_000:
            return r.InvalidField("quantity", "must be 1 to 10000")
        if product is None:
            return r.UnknownSku(line.sku)
        if line.sku in seen:
            return r.DuplicateSku(line.sku)
        if product.is_withdrawn:
            return r.ProductWithdrawn(line.sku)
        if currency and product.content[3] != currency:
            return r.MixedCurrencies(line.sku, product.content[3], currency)
        if line.quantity > self.on_hand(line.sku):
            return r.OutOfStock(line.sku, line.quantity, self.on_hand(line.sku))
        return None

    def placed(self, order: ModelOrder) -> r.OrderPlaced:
        return r.OrderPlaced(
            order.placed.order, order.total, order.currency, order.units, order.placed_ms, order.due_ms
        )

    def pay(self, command: c.PayOrder) -> r.SingleResult:
        order = self.orders.get(command.order)
        if order is None:
            return r.UnknownOrder(command.order)
        if (command.amount_minor, command.currency) != (order.due(), order.currency):
            return r.WrongAmount(command.order, order.due(), order.currency)
        if order.payment and order.payment != command.reference:
            return r.AlreadyPaid(command.order, order.payment)
        for other in self.orders.values():
            if other is not order and other.payment == command.reference:
                return r.PaymentUsed(command.reference, other.placed.order)
        if not order.payment:
            order.payment, order.payment_ms = command.reference, self.now_ms
            order.is_in_time = order.status is Status.PLACED and self.now_ms < order.due_ms
            order.status = Status.PAID if order.is_in_time else Status.REFUND_DUE
        if not order.is_in_time:
            return r.RefundOwed(command.order, command.reference)
        return r.OrderAdvanced(command.order, Status.PAID, order.payment_ms)

    def try_payment(self, command: c.TryPayment) -> r.SingleResult:
        order = self.orders.get(command.order)
        if order is None:
            return r.UnknownOrder(command.order)
        if command.reference not in order.tried and order.status is not Status.PLACED:
            return r.TransitionRefused(command.order, order.status, "pay")
        order.tried.add(command.reference)
        return r.PaymentTried(command.order, command.reference)

    def step(self, command: c.ShipOrder | c.DeliverOrder | c.CancelOrder | c.RefundOrder) -> r.SingleResult:
        order = self.orders.get(command.order)
        if order is None:
            return r.UnknownOrder(command.order)
        status = STEPS.get((type(command), order.status))
        if status is None:
            return r.TransitionRefused(command.order, order.status, VERBS[type(command)])
        units = sum(map(order.left, order.prices))
        if isinstance(command, c.ShipOrder) and command.units not in (-1, units):
            return r.UnitsDiffer(command.order, command.units, units)
        order.status = status
        if status is Status.SHIPPED:
            order.shipped_ms = self.now_ms
        return r.OrderAdvanced(command.order, status, self.now_ms)

    def overdue(self) -> list[ModelOrder]:
        orders = [o for o in self.orders.values() if o.status is Status.PLACED and o.due_ms <= self.now_ms]
        return sorted(orders, key=lambda o: (o.due_ms, o.day, o.number, o.currency))

    def expire(self, orders_max: int) -> int:
        closing = self.overdue()[:orders_max]
        for order in closing:
            order.status = Status.EXPIRED
        return len(closing)

    def held(self, sku: str, statuses: set[Status]) -> int:
        return sum(
            order.left(sku) for order in self.orders.values() if order.status in statuses and sku in order.prices
        )

    def reserved(self, sku: str) -> int:
        return self.held(sku, {Status.PLACED})

    def sold(self, sku: str) -> int:
        return self.held(sku, GOODS_ARE_SOLD)

    def on_hand(self, sku: str) -> int:
        return self.products[sku].received - self.reserved(sku) - self.sold(sku)

    def revenue(self, currency: str) -> int:
        return sum(o.price() for o in self.orders.values() if o.status in GOODS_ARE_SOLD and o.currency == currency)

    def refund_due(self, currency: str) -> int:
        """Return the total of the refunds due in a currency, for whole orders and for paid parts."""
        orders = [order for order in self.orders.values() if order.currency == currency]
        parts = [part for order in orders for part in order.parts.values() if part.answer.is_owed and not part.refund]
        whole = sum(order.price() for order in orders if order.status is Status.REFUND_DUE)
        return whole + sum(part.answer.value_minor for part in parts)
