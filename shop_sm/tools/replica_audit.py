"""Audit each replica of a running cluster, and compare the replicas that have applied the same slot.

Each replica is scanned page by page with stale reads, so the audit blocks nothing and puts no extra load on the leader.
Checks of single records stay valid during concurrent writes. Cross-record sums (the double-entry balances) are valid
only if all pages came from the same state, so a scan is repeated if the replica applied a command meanwhile. If the
cluster is never idle for long enough, the balances are left unchecked and are not reported as violations.
"""

from __future__ import annotations

from typing import Protocol

import attrs

from shop_sm import queries
from shop_sm.answers import AuditPage, Totals, decode_answer
from shop_sm.client import decoded
from shop_sm.client import page as page_of
from shop_sm.handlers.invariants import MODULUS

PAGE_RECORDS = 400
"""A page holds up the node's event loop. On a busy leader, a much larger one would cause an election."""
WALKS_MAX = 5


class ReplicaReader(Protocol):
    """A source of stale reads from one specific replica."""

    name: str

    async def read(self, request: bytes) -> tuple[bytes, int]:
        """Run a query and return the reply with the last slot that the replica had applied."""


@attrs.frozen
class ReplicaAudit:
    """The result of auditing one replica.

    Attributes:
        applied_through: The slot of the audited state, or None if the state changed during every scan.
        record_count: The number of records in the last scan.
        violations: The violation messages. Balances are checked only if ``applied_through`` is known.
        balances: The checksum-weighted balance of each kind of account that is not 0.
        totals: The shop's totals at the same slot.
    """

    name: str
    applied_through: int | None
    record_count: int
    violations: list[str]
    balances: dict[str, int]
    totals: Totals

    @property
    def compared(self) -> tuple[object, ...]:
        """The record count and totals, which must be equal on replicas that have applied the same slot.

        Every release reports these values, so the comparison also works during a rolling upgrade.
        """
        totals = self.totals
        return self.record_count, totals.product_count, totals.customer_count, totals.currencies


async def audit_replica(replica: ReplicaReader) -> ReplicaAudit:
    """Audit a replica, repeating the scan up to ``WALKS_MAX`` times until the state does not change during it."""
    audit = await walk(replica)
    for _ in range(WALKS_MAX - 1):
        if audit.applied_through is not None:
            break
        audit = await walk(replica)
    return audit


async def walk(replica: ReplicaReader) -> ReplicaAudit:
    violations: list[str] = []
    balances: dict[str, int] = {}
    slots: set[int] = set()
    record_count = 0
    cursor = b""
    while True:
        answer, slot = await replica.read(queries.encode_query(queries.AuditQuery(cursor, PAGE_RECORDS)))
        page = page_of(decoded(decode_answer, answer), AuditPage)
        slots.add(slot)
        violations += page.violations
        record_count += page.record_count
        for account, amount in page.balances.items():
            balances[account] = (balances.get(account, 0) + amount) % MODULUS
        cursor = page.next_cursor
        if not cursor:
            break
    answer, slot = await replica.read(queries.encode_query(queries.TotalsQuery()))
    totals = page_of(decoded(decode_answer, answer), Totals)
    slots.add(slot)
    if len(slots) > 1:
        return ReplicaAudit(replica.name, None, record_count, violations, {}, totals)
    open_accounts = {account: amount for account, amount in balances.items() if amount}
    violations += [f"{account}: the books of all records don't balance" for account in open_accounts]
    return ReplicaAudit(replica.name, slot, record_count, violations, open_accounts, totals)


def disagreements(audits: list[ReplicaAudit]) -> list[str]:
    """Return a message for each pair of replicas whose record counts or totals differ at the same slot."""
    found = []
    first_at: dict[int, ReplicaAudit] = {}
    for audit in audits:
        if audit.applied_through is None:
            continue
        first = first_at.setdefault(audit.applied_through, audit)
        if first.compared != audit.compared:
            found.append(f"{first.name} and {audit.name} differ at slot {audit.applied_through}")
    return found
