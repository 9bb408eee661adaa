"""A small billing service in several versions, and a log of it with a backup and an archive."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import time_machine

import replog
from replog.apply.applier import Applier
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.submission_format import ActivateMachine, Commands, FoundCluster, MigrateStep
from replog.operations.backup.segment_file import Segment, SegmentWriter
from replog.paxos.ballot import Slot
from replog.service.calls.method_lookup import method_of

from .sample_backups import CLUSTER, KEY, MADE_AT_MS, SECOND_MS, ReplicaHistory, save


@dataclass(frozen=True)
class Invoice:
    customer: str
    amount: Decimal


class Billing(replog.Service):
    invoices = replog.Table[int, Invoice]()

    @replog.command
    def create(self, number: int, customer: str, amount: Decimal) -> None:
        self.invoices[number] = Invoice(customer, amount)

    @replog.command
    def add(self, number: int, amount: Decimal) -> Decimal:
        invoice = self.invoices[number]
        self.invoices[number] = invoice = replace(invoice, amount=invoice.amount + self.rounded(amount))
        if invoice.amount > 1000:
            raise replog.Rejected("too much", invoice.amount)
        return invoice.amount

    @replog.command
    def add_later(self, number: int, amount: Decimal) -> None:
        self.after(timedelta(milliseconds=1), self.add, number, amount)

    @replog.command
    def void(self, number: int, is_broken: bool = False) -> None:
        del self.invoices[number]
        assert not is_broken

    def rounded(self, amount: Decimal) -> Decimal:
        return amount


class Rounding(Billing):
    def rounded(self, amount: Decimal) -> Decimal:
        return Decimal(round(amount))


@dataclass(frozen=True)
class InCents:
    customer: str
    cents: int


def in_cents(old: Invoice) -> InCents:
    return InCents(old.customer.lower(), int(old.amount * 100))


class BillingV2(replog.Service, version=2, previous=Billing):
    invoices = replog.Table[int, InCents]()
    invoices.migrate(to=2, old=Invoice, up=in_cents)

    @replog.command
    def charge(self, number: int, cents: int) -> None:
        self.invoices[number] = replace(self.invoices[number], cents=self.invoices[number].cents + cents)


def call(method: Callable[..., Any], *args: Any) -> bytes:
    return method_of(method).encode_call(args, {})


class Log:
    """The log of one replica. Slot 1 founds the cluster at version 1, and slot 2 opens a session."""

    def __init__(
        self, folder: Path, machine: replog.StateMachine, cluster_version: int = NEWEST_CLUSTER_VERSION
    ) -> None:
        self.backup, self.archive = folder / "saved.backup", folder / "archive"
        self.archive.mkdir()
        self.life = life = ReplicaHistory(folder / "state")
        life.applier = Applier(machine, life.store)
        life.is_leading = True
        life.slot(FoundCluster(cluster_version, 1))
        life.open()
        self._sequence, self._archived = 1, 0
        self._previous: Segment | None = None

    @property
    def last(self) -> Slot:
        return self.life.applier.applied_through

    def submit(self, *payloads: bytes, kind: type[Commands] = Commands) -> Slot:
        self.life.slot(kind(self.life.session, self._sequence, 1, list(payloads), KEY))
        self._sequence += len(payloads)
        return self.last

    def submit_on_time(self, *payloads: bytes, late_s: float = 0.004) -> Slot:
        """Submit with the wall clock ``late_s`` after the batch's log time, as on a real leader."""
        log_time_ms = MADE_AT_MS + len(self.life.log) * SECOND_MS
        with time_machine.travel(log_time_ms / 1000 + late_s):
            return self.submit(*payloads)

    def deploy(self, machine: replog.StateMachine) -> None:
        self.life.flush()
        self.life.applier = Applier(machine, self.life.store)

    def activate(self, version: int) -> None:
        self.life.slot(ActivateMachine(version, 1))
        while (progress := self.life.applier.versions.migration) is not None:
            self.life.slot(MigrateStep(version, progress.steps))

    def save(self) -> None:
        save(self.life, self.backup)

    def skip(self) -> None:
        """Leave the slots since the last segment out of the archive, which then begins anew."""
        self._archived, self._previous = self.last, None

    def close_segment(
        self, *, has_digest: bool = True, through: int = 0, digests: dict[Slot, str] | None = None
    ) -> Path:
        last = through or self.last
        known = {self.last: self.life.applier.digest.hex()} if has_digest else {}
        writer = SegmentWriter(self.archive, CLUSTER.hex(), self._previous)
        for slot in map(Slot, range(self._archived + 1, last + 1)):
            writer.add(slot, self.life.log[slot])
        self._previous = writer.finish(digests or known)
        self._archived = last
        return self._previous.path
