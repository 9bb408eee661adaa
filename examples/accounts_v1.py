"""Version 1 of an accounts service, which stores each balance as a number. ``accounts_v2.py`` replaces it."""

import replog


class Accounts(replog.Service):
    accounts = replog.Table[str, int]()

    @replog.command
    def add(self, name: str, amount: int) -> int:
        self.accounts[name] = balance = self.accounts.get(name, 0) + amount
        return balance
