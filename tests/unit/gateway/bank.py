"""A service with many kinds of types, for the tests of the gateway."""

import enum
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import attrs
import msgspec

import replog
from replog.recipes import Log


class Tier(enum.Enum):
    BASIC = "basic"
    GOLD = "gold"


@attrs.frozen
class Account:
    """A customer's account."""

    owner: str
    cents: int = 0
    tier: Tier = Tier.BASIC


@attrs.frozen
class Card:
    number: str


@attrs.frozen
class Voucher:
    value: Decimal


@attrs.frozen
class Sample:
    big: int
    ratio: float
    data: bytes
    id: UUID
    at: datetime
    day: date
    span: timedelta
    payment: Card | Voucher
    tags: frozenset[str] = frozenset()
    counts: dict[str, int] | None = None


class Overdrawn(replog.Rejected):
    def __init__(self, account: Account, missing: int) -> None:
        super().__init__("the balance is too low")
        self.account, self.missing = account, missing


class Bank(replog.Service):
    """Accounts and their balances."""

    accounts = replog.Table[bool, Account]()
    counts = replog.Table[str, int]()
    texts = replog.Table[bool, list[str]]()
    notes = Log[str]()
    _audit = Log[int]()
    _secrets = replog.Table[str, str]()

    @replog.command
    def open(self, account: Account, is_main: bool = True) -> Account:
        """Open an account.

        It replaces the one that exists.
        """
        self.accounts[is_main] = account
        return account

    @replog.command
    def withdraw(self, cents: int) -> int:
        """Take money from the main account, and return the rest."""
        account = self.accounts.get(True, Account("nobody"))
        if not 0 <= cents <= account.cents:
            raise Overdrawn(account, abs(cents))
        self.accounts[True] = attrs.evolve(account, cents=account.cents - cents)
        return account.cents - cents

    @replog.command
    def close(self, is_main: bool = True) -> None:
        self.accounts.pop(is_main, None)

    @replog.command
    def count(self, name: Annotated[str, msgspec.Meta(max_length=50)] = "") -> int:
        self.counts[name] = self.counts.get(name, 0) + 1
        return self.counts[name]

    @replog.command
    def echo(self, sample: Sample) -> Sample:
        return sample

    @replog.query
    def account(self, is_main: bool = True) -> Account | None:
        return self.accounts.get(is_main)

    @replog.query
    def all_counts(self) -> dict[str, int]:
        return dict(self.counts.items())

    @replog.query
    def first_counts(self) -> replog.Page[str, int]:
        return self.counts.page(2)

    @replog.query
    def pair(self) -> tuple[str, int]:
        return "a", 1

    @replog.query
    def same(self, value: Any) -> Any:
        return value

    @replog.command
    def _reset(self) -> None:
        self.counts.clear()


class RiskyBank(Bank):
    """Adds the methods that fail or are expensive."""

    @replog.command
    def fail(self) -> None:
        self.counts["failed"] = 1
        raise ZeroDivisionError("a bug")

    @replog.command
    def grow(self, pieces: int) -> list[str]:
        self.texts[True] = [str(number) * 100_000 for number in range(pieces)]
        return self.texts[True]

    @replog.query
    def report(self, size: int) -> str:
        return "x" * size

    @replog.command
    def complain(self, size: int) -> None:
        raise replog.Rejected("x" * size)

    @replog.command
    def sign_out(self, token: str = "") -> None:
        pass

    @replog.query
    def total(self, numbers: list[int]) -> int:
        return sum(numbers)
