"""A service and a workload in which clients repeat each other's calls with idempotency keys.

Run it with ``python -m tests.simulator --state-machine tests.simulator.keyed_calls:Ledger``.
``checkers.idempotency`` checks the replies.
"""

from random import Random
from typing import Final

from replog.apply.idempotency_table import encode_keyed
from replog.errors import Rejected
from replog.service.calls.methods import command, query
from replog.service.service import Service
from replog.service.tables.table import Table
from replog.service.values.value_codecs import pack

_OPERATIONS_IN_PLAY: Final = 6
_CONFLICT_RATE: Final = 0.1


class Ledger(Service):
    """One balance. Each outcome of a call depends on the state, so a call that runs twice gets another reply."""

    totals = Table[str, int]()

    @command
    def add(self, amount: int, note: str = "") -> tuple[int, int]:
        """Change the balance, and return the number of changes and the new balance."""
        count = self.totals["count"] = self.totals.get("count", 0) + 1
        balance = self.totals["balance"] = self.totals.get("balance", 0) + amount
        if balance < 0:
            raise Rejected(count, " ".join({"the", "order", "depends", "on", "hash", "seeds"}))
        if (count + amount) % 11 == 0:
            raise ValueError("test failure injected after two writes")
        return count, balance

    @query
    def balance(self) -> int:
        return self.totals.get("balance", 0)


class KeyedWorkload:
    """All clients draw from the same few operations at a time, so most keys arrive in several sessions."""

    name = "keyed calls"

    def machine(self) -> Ledger:
        return Ledger()

    def command(self, random: Random, client: int, number: int) -> bytes:
        newest = number // 2
        operation = random.randrange(newest + 1) if random.random() < 0.2 else newest
        operation += random.randrange(_OPERATIONS_IN_PLAY)
        amount = operation * 7 % 19 - 9 + (random.random() < _CONFLICT_RATE)
        arguments = random.choice(({"amount": amount}, {"amount": amount, "note": ""}))
        request = pack(("add", arguments, 0, 0, (client, number)))  # the last item makes the bytes unique
        return encode_keyed(request, f"operation {operation}", random.choice(("", "", "", "other")))

    def query(self, random: Random, client: int) -> bytes:
        return pack(("balance", {}))


def sim_workload() -> KeyedWorkload:
    return KeyedWorkload()
