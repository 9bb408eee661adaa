"""Stand-ins for a bank and a carrier. Like real ones, they act once for each idempotency key.

They keep their records in memory, so run only one worker process with them.
"""

from dataclasses import dataclass, field


class Declined(Exception):
    """The partner refuses the request, and would refuse it again."""


@dataclass
class Bank:
    is_down: bool = False
    charged_cents: dict[int, int] = field(default_factory=dict)  # by key
    voided: set[int] = field(default_factory=set)

    async def charge(self, customer: str, cents: int, *, key: int) -> str:
        """Charge a card, and return the reference of the charge."""
        self._connect()
        if customer == "broke" or key in self.voided:
            raise Declined(f"the card of {customer} was declined")
        self.charged_cents.setdefault(key, cents)
        return f"charge-{key}"

    async def void(self, *, key: int) -> None:
        """Pay back the charge with this key, if there is one, and refuse it if it arrives later."""
        self._connect()
        self.voided.add(key)

    @property
    def balance_cents(self) -> int:
        return sum(cents for key, cents in self.charged_cents.items() if key not in self.voided)

    def _connect(self) -> None:
        if self.is_down:
            raise ConnectionError("the bank does not answer")


@dataclass
class Carrier:
    cancelled: set[int] = field(default_factory=set)

    async def send(self, customer: str, *, key: int) -> str:
        """Book a parcel, and return its tracking number."""
        if customer == "nowhere" or key in self.cancelled:
            raise Declined(f"the carrier does not deliver to {customer}")
        return f"parcel-{key}"

    async def cancel(self, *, key: int) -> None:
        """Cancel the parcel with this key, if there is one, and refuse it if it is booked later."""
        self.cancelled.add(key)
