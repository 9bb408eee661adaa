"""A service with one of everything that the console shows, and data that tries to become markup."""

import enum
from collections.abc import Callable
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

import attrs

import replog
from replog.recipes import KV, Locks, Log, Queue

MARKUP = '"><img src=x onerror=alert(1)><script>alert(2)</script>{{ 7 * 7 }}&amp;'
LONG = timedelta(hours=1)


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


@attrs.frozen
class Line:
    product: str
    price: Decimal


@attrs.frozen
class Invoice:
    customer: str
    status: Status
    due: date | None
    lines: list[Line]


class Unknown(replog.Rejected):
    def __init__(self, number: int, note: str) -> None:
        super().__init__(f"there is no invoice {number} {note}".strip())
        self.number = number


class Billing(replog.Service):
    invoices = replog.Table[int, Invoice]()
    by_customer = invoices.index(lambda invoice: invoice.customer)
    visits = replog.Table[str, int]()
    _secrets = replog.Table[str, str]()
    settings = KV[str]()
    mail = Queue[str](lease=LONG, attempts_max=1)
    _audits = Queue[str]()
    locks = Locks()
    events = Log[str]()
    refunds = Log[Line]()
    _trail = Log[str]()

    @replog.command
    def bill(
        self, number: int, customer: str, lines: list[Line], due: date | None, status: Status = Status.OPEN
    ) -> Invoice:
        """Create an invoice, and remind the customer <b>later</b>.

        It replaces an invoice with the same ``number``.
        """
        self.invoices[number] = Invoice(customer, status, due, lines)
        self.after(LONG, self.pay, number, customer)
        return self.invoices[number]

    @replog.command
    def pay(self, number: int, note: str = "") -> None:
        """Mark an invoice as paid."""
        if number not in self.invoices:
            raise Unknown(number, note)
        self.invoices[number] = attrs.evolve(self.invoices[number], status=Status.PAID)

    @replog.command
    def visit(self, page: str = "home") -> int:
        """Count a visit."""
        self.visits[page] = self.visits.get(page, 0) + 1
        return self.visits[page]

    @replog.query
    def describe(self, count: int, ratio: float = 1.0, is_final: bool = False, extra: Any = None) -> str:
        """Return the arguments as Python shows them."""
        return repr((count, ratio, is_final, extra))

    @replog.query
    def is_valid(self, user: str, pin: replog.Secret[str], password: str | None = None) -> bool:
        return user == pin

    @replog.command
    def _prepare(self) -> None:
        self._secrets["password"] = "hidden text"
        self.after(timedelta(0), self.pay, -1, MARKUP)


def fill(call: Callable[..., Any]) -> None:
    """Create 60 invoices, jobs in every state, two held locks, and pending and failed timers."""
    call(Billing._prepare)
    names = ["Ann Okafor", "Björn Lund", MARKUP, "李明", "Carmen \u202eRuiz\x1b", "W" * 300]
    for number in range(1, 61):
        lines = [Line("Green tea", Decimal("4.50"))] * (number % 3)
        call(Billing.bill, number, names[(number - 1) % 6], lines, date(2030, 1, 31) if number % 4 else None)
    for page in ("home", MARKUP, "", " a/b?c=d&e#f+ "):
        call(Billing.visit, page)
    call(Billing.events.extend, ["opened", "billed", MARKUP, "paid"])
    call(Billing.events._finish_upload, call(Billing.events._begin_upload, 3), 0, 0, 1)
    call(Billing.settings.put, "theme", "dark")
    for text in ("bounced", "released", "running", MARKUP):
        call(Billing.mail.push, text)
    call(Billing.mail.push, "tomorrow", LONG, priority=-7)
    jobs = [call(Billing.mail.take) for _ in range(3)]
    call(Billing.mail.fail, jobs[0].id, jobs[0].attempt, f"SMTPError: {MARKUP}")
    call(Billing.mail.release, jobs[1].id, jobs[1].attempt)
    call(Billing.locks.acquire, MARKUP, MARKUP, LONG, label=MARKUP)
    for owner in ("web-1", "web-2", "web-3"):
        call(Billing.locks.acquire, "nightly report", owner, LONG, wait=True, label=f"{owner}.example.com")
