"""A service to inspect and repair, and an operator's access to it in a sandbox."""

from __future__ import annotations

import enum
from collections.abc import Iterator
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

import anyio.lowlevel
import attrs

import replog
from replog import testing
from replog.apply.outcomes import Replies, SessionOpened
from replog.apply.submission_format import OpenSession, Repairs
from replog.operations.data.data_reader import DataReader
from replog.operations.data.repair import RepairClient
from replog.recipes import KV, Locks, Queue


class State(enum.Enum):
    OPEN = 1
    PAID = 2


@attrs.frozen
class Invoice:
    customer: str
    amount: Decimal
    state: State = State.OPEN
    number: int | None = None
    due: date = date(2030, 2, 1)


class Invoices(replog.Service):
    """Has few commands, so that a simulation has rows to repair."""

    _replog_survives_repairs = True

    invoices = replog.Table[int, Invoice]()
    by_customer = invoices.index(lambda invoice: invoice.customer)
    by_number = invoices.index(lambda invoice: invoice.number, unique=True)
    by_state = invoices.index(lambda invoice: (invoice.state, invoice.due))
    by_amount = invoices.index(lambda invoice: invoice.amount)
    notes = replog.Table[tuple[str, int], str]()

    @replog.command
    def bill(self, id: int, invoice: Invoice) -> None:
        self.invoices[id] = invoice
        self.after(timedelta(seconds=2), self.remind, id, invoice.amount)

    @replog.command
    def remind(self, id: int, amount: Decimal) -> None:
        self.note("reminded", id, str(amount))

    @replog.command
    def note(self, topic: str, number: int, text: str) -> None:
        self.notes[topic, number] = text

    @replog.invariant
    def indexes_match(self) -> Iterator[str]:
        for index in (self.by_customer, self.by_number, self.by_state, self.by_amount):
            if sorted(key for key, _ in index.scan()) != list(self.invoices):
                yield f"{index.name} differs from its table"


class Billing(Invoices):
    mail = Queue[str]()
    kv = KV[int]()
    locks = Locks()

    @replog.command
    def repeat_note(self, topic: str, number: int, times: int) -> None:
        self.notes[topic, number] = self.notes.get((topic, number), "")[:100_000] * min(times, 20)

    @replog.command
    def mail_later(self, text: str) -> None:
        self.after(timedelta(hours=1), self.mail.push, text)

    @replog.command
    def fail_soon(self, data: bytes, state: State) -> None:
        self.after(timedelta(0), self.fail, data, state)

    @replog.command
    def fail(self, data: bytes, state: State) -> None:
        raise KeyError(state.name)

    @replog.invariant
    def jobs_are_counted(self) -> bool:
        return sum(self.mail.counts().values()) == len(self.mail._jobs)


class SandboxClient:
    """The ``query`` and ``submit`` of an async client whose commands are repairs."""

    def __init__(self, sandbox: testing.Sandbox) -> None:
        self._sandbox, self._sequence = sandbox, 0

    async def query(self, request: bytes, **_options: object) -> bytes:
        await anyio.lowlevel.checkpoint()
        return self._sandbox.query(request)

    async def submit(self, payload: bytes, **_options: object) -> replog.Receipt:
        await anyio.lowlevel.checkpoint()
        key = b"operator's key !"
        (opened,) = (one for _, one, _ in self._sandbox._apply(OpenSession(key)) if isinstance(one, SessionOpened))
        self._sequence += 1
        outcomes = self._sandbox._apply(Repairs(opened.session, self._sequence, self._sequence, [payload], key))
        (replies,) = (one for to, one, _ in outcomes if to == key and isinstance(one, Replies))
        return replog.Receipt(replies.replies[0], replies.slot, replies.first_offset)

    async def submit_many(self, payloads: list[bytes], **_options: object) -> list[replog.Receipt]:
        return [await self.submit(payload) for payload in payloads]


def operator(sandbox: testing.Sandbox) -> tuple[DataReader, RepairClient]:
    client: Any = SandboxClient(sandbox)
    return DataReader(client), RepairClient(client, 1.0)


def billed() -> testing.Sandbox:
    """Return a sandbox with the invoices 1 to 6, of which the even ones are those of "acme"."""
    sandbox = testing.Sandbox(Billing())
    for id in range(1, 7):
        state = State.PAID if id > 4 else State.OPEN
        invoice = Invoice("zeta" if id % 2 else "acme", Decimal(id) / 2, state, 100 + id if id > 1 else None)
        sandbox.call(Billing.bill, id, invoice)
    return sandbox
