"""The shop's workload for the simulator: ``replog sim --state-machine shop_sm:Shop``.

Implements ``replog.sim.Workload``. An order's content is derived from its client and sequence number, so any client can
pay, ship or cancel another's order without reading it, and most payments have the right amount. All commands are
distinct, because each includes its client and sequence number in an ID. Many orders stay unpaid, so the expiry
timer fires about once a second.
"""

import random as random_module

from .commands import (
    PARTLY_SHIPPED,
    THE_REST,
    AdjustStock,
    Batch,
    CancelLines,
    CancelOrder,
    ChangeLogin,
    CheckOut,
    Command,
    CountStock,
    DeliverOrder,
    Departure,
    EndSession,
    ExpireOrders,
    FillCart,
    ForgetAddress,
    ForgetCustomer,
    IfUnchanged,
    ImportDatedProduct,
    ImportDetailedOrder,
    ImportedLine,
    ImportFigure,
    ImportOrder,
    ImportProduct,
    ImportUnclearOrder,
    KeepGuestCart,
    MarkRead,
    MarkToCount,
    NoteOrder,
    Once,
    OpenFeed,
    OrderTimes,
    PayByCard,
    PaymentStep,
    PayOrder,
    PlaceOrder,
    PutProduct,
    ReadClock,
    RecordPayment,
    RefundLines,
    RefundOrder,
    RefundShipping,
    RegisterCustomer,
    ReplaceOrder,
    ReturnLines,
    SetAddress,
    SetCart,
    SetTerms,
    ShipOrder,
    SignUp,
    SingleCommand,
    Wanted,
    WithdrawProduct,
    encode_command,
)
from .limits import LOG_TIME_MS_MAX
from .model.keys import EVENT
from .order_status import Status
from .queries import (
    AdjustmentsQuery,
    AuditQuery,
    CartQuery,
    CustomerOrdersQuery,
    DaysQuery,
    EventsQuery,
    FigureEffectsQuery,
    FullAuditQuery,
    LoginQuery,
    LowStockQuery,
    OrderQuery,
    OrdersByIdQuery,
    OrdersQuery,
    PendingGoodsQuery,
    ProductQuery,
    ProductSearchQuery,
    ProductsQuery,
    Query,
    RefundsDueQuery,
    StatusOrdersQuery,
    TermsQuery,
    TotalsQuery,
    encode_query,
)
from .shop import Shop

PRICES = {"tea": 250, "pot": 1_999, "cup": 499, "gift": 0}
SKUS = list(PRICES)
VASE = PutProduct("vase", "Vase", 900, "USD")
OPENING = 4
PAY_WITHIN_MS = 1_500
_RUSH_PERIOD = 16


class ShopWorkload:
    """A simulator workload that sends a mix of shop commands for a few products and customers."""

    name = "shop"

    def machine(self) -> Shop:
        return Shop()

    def command(self, random: random_module.Random, client: int, number: int) -> bytes:
        return encode_command(self.choose(random, client, number))

    def query(self, random: random_module.Random, client: int) -> bytes:
        return encode_query(some_query(random, client))

    def choose(self, random: random_module.Random, client: int, number: int) -> Command:
        """Choose a client's next command: setup first, then new orders alternating with actions on older ones."""
        if number <= OPENING:
            return Batch([*opening(client, number)])
        if number % 2:
            return order_of(client, number)
        kind = random.choices(range(1, 10), weights=[34, 10, 6, 8, 2, 20, 14, 6, 14])[0]
        older = max(OPENING, number - 2 * random.randrange(1, 7)) + 1
        payer = client if random.random() < 0.8 else random.randrange(client + 1)
        order = order_of(payer, older)
        if kind == 1:
            return payment_of(order, reference=f"payment-{client}-{number}")
        steps: list[SingleCommand] = [CancelOrder(order.order)]
        if kind == 2:
            steps = [ShipOrder(order.order), DeliverOrder(order.order)]
        if kind == 4:
            steps = [CancelOrder(order.order), RefundOrder(order.order), ExpireOrders(3)]
        if kind == 5:
            steps = [WithdrawProduct(random.choice(SKUS))]
        if kind == 6:
            return on_the_web(random, client, number, order)
        if kind == 7 and number % 3 == 0:
            return Batch(of_version_3(random, client, number))
        if kind == 7:
            return Batch(of_version_2(random, client, number, order))
        if kind == 8:
            return of_version_4(random, client, number)
        if kind == 9:
            return Batch(
                random.choice([by_card, by_card, counted_goods, newer_exports, sessions])(random, client, number)
            )
        return Batch([*steps, *goods(random.choice(SKUS), client, number)])


class _WorkloadWithRushes(ShopWorkload):
    """Regularly sends the whole setup as one command, and then consecutive orders that replicas can apply as a run."""

    def choose(self, random: random_module.Random, client: int, number: int) -> Command:
        if number % _RUSH_PERIOD == 1:
            deliveries = [command for sku in SKUS for command in goods(sku, client, number, units=10)]
            return Batch([*deliveries, *opening(client, number)])
        if 1 < number % _RUSH_PERIOD <= OPENING:
            return order_of(client, number)
        return super().choose(random, client, number)


def opening(client: int, number: int) -> list[SingleCommand]:
    """Return a client's setup commands: register its customer, enable the change feed and stock one product."""
    customer = RegisterCustomer(customer_of(client), f"Customer {client}")
    return [customer, OpenFeed(), *goods(SKUS[number % len(SKUS)], client, number)]


def on_the_web(random: random_module.Random, client: int, number: int, older: PlaceOrder) -> Command:
    """Return a random web request, such as a cart change or checkout, wrapped in an idempotency key."""
    customer = customer_of(client)
    part = f"part-{client}-{number % 3}"
    order = CheckOut(f"w-{client}-{number}", customer, [Wanted("tea", 3), Wanted("cup", 1)], -1, 1, PAY_WITHIN_MS)
    commands: list[SingleCommand] = [
        SetCart(customer, random.choice(SKUS), number % 3),
        FillCart(customer, [Wanted("tea", number % 3), Wanted("cup", 1)], number % 5),
        order,
        order,
        CancelLines(older.order, part, [Wanted(older.lines[0].sku, 1)]),
        CancelLines(f"w-{client}-{number - 2}", part, [Wanted("tea", 1)]),
        ReturnLines(older.order, f"back-{part}", [Wanted(older.lines[0].sku, 1)]),
        RefundLines(older.order, part),
        SetTerms("USD", 190_000, 499, 2_000),
        SignUp(f"s-{client}-{number}", f"Web {client} {number}", "$argon2id$"),
        ChangeLogin(f"s-{client}-{number - 2}"),
        MarkRead("money", number),
    ]
    return Once(customer, f"key-{number % 5}", number.to_bytes(16, "big"), random.choice(commands))


def of_version_2(random: random_module.Random, client: int, number: int, older: PlaceOrder) -> list[SingleCommand]:
    """Return random simulator commands that exercise the features of version 2 of the shop, such as imports.

    Until version 2 is activated, the shop refuses the whole batch.
    """
    name = f"#{client}-{number}"
    customer = customer_of(client)
    lines = [ImportedLine("tea", 2, 199), ImportedLine("OLD 1/2", 1, 50)]
    imported = ImportOrder(
        name, random.choice([customer, "", "old"]), lines, "USD", 10**12, status=Status(number // 2 % 8)
    )
    credit = ImportOrder(name, customer, [ImportedLine("tea", -1, 199)], "USD", 10**12)
    web = f"v-{client}-{number}"
    endings: list[list[SingleCommand]] = [[ShipOrder(name)], [CancelOrder(name), RefundOrder(name)]]
    choices: list[list[SingleCommand]] = [
        [imported, imported, PayOrder(name, 448, "USD", web), *random.choice(endings)],
        [credit, imported, ReturnLines(name, web, [Wanted("tea", 1)])],
        [ImportProduct(PutProduct("cup", "Cup", PRICES["cup"], "USD"), stock=number % 9)],
        [SignUp(web, random.choice(["ann@example.org", "Ann@example.org"]), "$argon2id$")],
        [
            SetTerms("USD", 0, 499),
            AdjustStock("tea", 1, web),
            CheckOut(web, customer, [Wanted("tea", 1)]),
            PayOrder(web, PRICES["tea"] + 499, "USD", web),
            RefundShipping(web, "shipping"),
        ],
    ]
    return [*random.choice(choices), SetAddress(older.order, f"{number} Street {client}")]


def of_version_3(random: random_module.Random, client: int, number: int) -> list[SingleCommand]:
    """Return commands that replace one of a few imported orders, with another day, status or customer, and use it."""
    name = f"#replaced-{random.randrange(6)}"
    lines = [ImportedLine("tea", 1 + client, number)]
    placed_ms = 10**12 + random.randrange(2) * 86_400_000
    status = random.choice(list(Status))
    order = ImportOrder(name, random.choice(["", "old"]), lines, "USD", placed_ms, status=status)
    return [ReplaceOrder(order), ShipOrder(name)]


def of_version_4(random: random_module.Random, client: int, number: int) -> Command:
    """Return commands for a customer whom all clients share for a while, and whom one of them forgets."""
    customer = f"leaver-{number // 30}"
    order = f"f-{client}-{number}"
    if random.random() < 0.2:
        return Once(customer, order, bytes(16), SetCart(customer, "tea", 1))
    lines = [ImportedLine("tea", 1, 199)]
    status = random.choice(list(Status))
    steps: list[SingleCommand] = [
        SignUp(customer, f"Leaver {number // 30}", "$argon2id$"),
        SetCart(customer, "cup", 1),
        CheckOut(order, customer, [Wanted("tea", 1)], pay_within_ms=PAY_WITHIN_MS, ship_to="1 Street"),
        ImportOrder(f"#{order}", customer, lines, "USD", 10**12, status=status, ship_to="2 Street"),
    ]
    if random.random() < 0.6:
        steps.insert(random.randint(1, len(steps)), ForgetCustomer(customer))
    if random.random() < 0.5:
        steps += [CancelOrder(order), ForgetCustomer(customer, EVENT)]
    return Batch(steps)


def by_card(random: random_module.Random, client: int, number: int) -> list[SingleCommand]:
    """Return a card payment, and then steps of its provider and of the merchant in a random order."""
    order = f"card-{client}-{number}"
    total_minor = 3 * PRICES["tea"]
    steps: list[SingleCommand] = [
        *(RecordPayment(order, step, part) for step in PaymentStep for part in ("one", THE_REST)),
        CancelLines(order, "one", [Wanted("tea", 1)]),
        IfUnchanged(CancelOrder(order), Status.PAID, total_minor),
        IfUnchanged(ShipOrder(order), ship_to=""),
        CancelOrder(order),
        RefundLines(order, "one"),
        RefundOrder(order),
    ]
    return [
        AdjustStock("tea", 3, order),
        PlaceOrder(order, customer_of(client), [Wanted("tea", 3)], 0, PAY_WITHIN_MS),
        PayByCard(order, total_minor, "USD", order),
        *random.choices(steps, k=8),
    ]


def counted_goods(random: random_module.Random, client: int, number: int) -> list[SingleCommand]:
    """Return a count that may find a shortage, and a partly shipped import whose goods may return to stock."""
    order = f"#part-{client}-{number}"
    lines = [ImportedLine("tea", 2, 119), ImportedLine("cup", 2, 238)]
    shipped = [random.choice([PARTLY_SHIPPED, 0, 1, 2]) for _ in lines]
    steps: list[SingleCommand] = [
        CancelLines(order, "one", [Wanted("cup", 1)]),
        CancelOrder(order),
        ShipOrder(order),
        ReturnLines(order, "back", [Wanted("tea", 1)]),
        ForgetAddress(order),
    ]
    departure = Departure(left_ms={"cup": (10**12, 10**12)})
    status = random.choice([Status.PAID, Status.SHIPPED, Status.CANCELLED, Status.REFUNDED])
    steps.append(ReplaceOrder(ImportDetailedOrder(order, "", lines, "USD", 10**12, status=status, ship_to="3 Street")))
    at_ms = 10**12 + random.randint(0, 9)
    times = OrderTimes((at_ms, at_ms + 1), None, at_ms + 1, saved_ms=at_ms + 2)
    figure = ImportDatedProduct(PutProduct(f"jar-{number % 5}", "Jar", 300, "USD"), stock=client, saved_ms=at_ms + 5)
    jars = [ImportedLine(figure.product.sku, 1, 300)]
    steps += [figure, ImportDetailedOrder(f"{order}-jar", "", jars, "USD", at_ms, status=status, times=times)]
    steps.append(ImportUnclearOrder(f"{order}-odd", "", lines, "USD", at_ms, times=times, unclear_units={"cup": 1}))
    steps.append(MarkToCount("cup", f"doubt-{client}-{number}", number % 2))
    return [
        ReadClock(),
        CountStock("cup", random.randint(-6, 3), f"count-{client}-{number}", committed=number % 3),
        ImportDetailedOrder(
            order,
            "",
            lines,
            "USD",
            10**12,
            status=Status.PAID,
            ship_to="3 Street",
            shipped_units=shipped,
            included_tax_minor=114,
            departure=departure,
        ),
        *random.sample(steps, 3),
    ]


def newer_exports(random: random_module.Random, client: int, number: int) -> list[SingleCommand]:
    """Return a round of the old shop's exports, and steps in this shop for the same product."""
    order = f"#vase-{client}-{number}"
    saved_ms = 10**12 + 100 + number
    subtracted = random.choice([(saved_ms, LOG_TIME_MS_MAX), (saved_ms - 1, saved_ms)])
    times = OrderTimes(subtracted, None, saved_ms, saved_ms)
    lines = [ImportedLine(VASE.sku, 1, VASE.price_minor)]
    status = random.choice([Status.PLACED, Status.PAID])
    steps: list[SingleCommand] = [
        NoteOrder(order, saved_ms + 1, random.choice([None, (saved_ms, saved_ms)])),
        ReplaceOrder(ImportDetailedOrder(order, "", lines, "USD", saved_ms, status=Status.CANCELLED, times=times)),
        CancelOrder(order),
        PlaceOrder(f"vase-{client}-{number}", customer_of(client), [Wanted(VASE.sku, 1)], 0, PAY_WITHIN_MS),
        ImportFigure(VASE, stock=random.randint(-1, 6), saved_ms=saved_ms + 2, pending_units=number % 3),
    ]
    return [
        ImportFigure(
            VASE, stock=random.randint(0, 6), saved_ms=saved_ms, is_new_export=random.choice([None, False, True])
        ),
        ImportDetailedOrder(order, "", lines, "USD", saved_ms, status=status, times=times),
        *random.sample(steps, 3),
    ]


def sessions(random: random_module.Random, client: int, number: int) -> list[SingleCommand]:
    """Return the logout of one session of a login that all clients share, and a change of a guest's cart."""
    return [
        SignUp("shared", "Shared", "$argon2id$"),
        EndSession("shared", f"s-{client}-{number}", random.randint(1, 5_000)),
        KeepGuestCart("guest", number, f"tea={client + 1}"),
    ]


def goods(sku: str, client: int, number: int, units: int = 4) -> list[SingleCommand]:
    return [PutProduct(sku, sku.title(), PRICES[sku], "USD"), AdjustStock(sku, units, f"delivery-{client}-{number}")]


def customer_of(client: int) -> str:
    return f"c-{client}"


def order_of(client: int, number: int) -> PlaceOrder:
    """Build an order of one to three lines from ``client`` and ``number`` alone, so any client can reconstruct it."""
    first = client + number
    line_count = 1 + number % 3
    skus = [SKUS[(first + offset) % len(SKUS)] for offset in range(line_count)]
    lines = [Wanted(sku, 1 + (number + offset) % 4) for offset, sku in enumerate(skus)]
    return PlaceOrder(f"o-{client}-{number}", customer_of(client), lines, 0, PAY_WITHIN_MS)


def payment_of(order: PlaceOrder, *, reference: str) -> PayOrder:
    amount_minor = sum(line.quantity * PRICES[line.sku] for line in order.lines)
    return PayOrder(order.order, amount_minor, "USD", reference)


def some_query(random: random_module.Random, client: int) -> Query:
    queries: list[Query] = [
        ProductQuery(random.choice(SKUS)),
        ProductsQuery(limit=2),
        LowStockQuery(3),
        OrderQuery(f"o-{client}-{random.randrange(5, 30)}"),
        CustomerOrdersQuery(customer_of(client), b"", 3),
        StatusOrdersQuery(random.choice(list(Status)), b"", 3),
        OrdersQuery(random.choice([None, *Status]), random.choice(["", "TEA"]), b"", 3),
        OrdersByIdQuery([f"o-{client}-5", f"#{client}-6"]),
        TotalsQuery(),
        DaysQuery(),
        AuditQuery(),
        FullAuditQuery(),
        ProductSearchQuery("T", limit=2),
        RefundsDueQuery(Status.PAID, b"", 3),
        CartQuery(customer_of(client)),
        EventsQuery(random.randrange(20), 5),
        AdjustmentsQuery("tea", "", 3),
        LoginQuery(name="Web 0 12"),
        TermsQuery("USD"),
        FigureEffectsQuery([ImportFigure(VASE, stock=client, saved_ms=10**12)]),
        PendingGoodsQuery(10**12, is_woocommerce=True),
    ]
    return random.choice(queries)


def sim_workload() -> ShopWorkload:
    """Return the shop's simulator workload. ``replog sim`` looks up this function by name."""
    return _WorkloadWithRushes()
