"""The service of ``bench scans``: one large table with an index, and a query for each way to read all of it."""

from typing import Literal

import attrs

import replog

Way = Literal["len", "scan", "index", "get"]


@attrs.frozen
class Account:
    owner: str
    balance: int


class Ledger(replog.Service):
    """Accounts whose balances add up to 0, so that a scan which mixes two states is detected."""

    accounts = replog.Table[int, Account]()
    by_owner = accounts.index(lambda account: account.owner)

    @replog.command
    def open_accounts(self, first: int, stop: int) -> None:
        for number in range(first, stop):
            self.accounts[number] = Account(f"owner-{number:09d}", 0)

    @replog.command
    def transfer(self, source: int, target: int) -> None:
        for number, change in ((source, -1), (target, 1)):
            account = self.accounts[number]
            self.accounts[number] = Account(account.owner, account.balance + change)

    @replog.query
    def is_consistent(self, way: Way, rows: int) -> bool:
        """Read all ``rows`` accounts, and return whether they are as expected."""
        match way:
            case "len":
                return len(self.accounts) == rows
            case "scan":
                return sum(account.balance for account in self.accounts.values()) == 0
            case "index":
                return sum(account.balance for _, account in self.by_owner.scan()) == 0
            case "get":
                return sum(self.accounts[number].balance for number in range(rows)) == 0
