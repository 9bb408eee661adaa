"""Version 2 of the accounts service: a new row type, a new command and a new rule. README.md shows the deploy.

Until the operator activates version 2, this code behaves and stores rows exactly like ``accounts_v1.py``, so both can
run in one cluster. After the activation, the rows are migrated in the background.
"""

from attrs import evolve, frozen

import replog


@frozen
class Account:
    balance: int = 0
    is_frozen: bool = False


class Accounts(replog.Service, version=2):
    accounts = replog.Table[str, Account]()
    accounts.migrate(to=2, old=int, up=Account, down=lambda account: account.balance)

    @replog.command
    def add(self, name: str, amount: int) -> int:
        account = self.accounts.get(name, Account())
        if self.version >= 2 and (account.is_frozen or account.balance + amount < 0):
            raise replog.Rejected("the account is frozen" if account.is_frozen else "the balance is too low")
        self.accounts[name] = evolve(account, balance=account.balance + amount)
        return account.balance + amount

    @replog.command(since=2)
    def freeze(self, name: str) -> None:
        self.accounts[name] = evolve(self.accounts.get(name, Account()), is_frozen=True)
