"""The typed service that ``bench apps`` measures: indexed rows, accounts, a job queue and locks."""

from datetime import UTC, datetime

import attrs

import replog
from replog.recipes import Locks, Queue

PAGE_ROWS = 100
OPENING_BALANCE = 10**9
_JOINED = datetime(2024, 5, 17, 12, 30, tzinfo=UTC)


@attrs.frozen
class User:
    name: str
    email: str
    city: str
    age: int
    score: float
    joined: datetime
    is_active: bool = True
    note: str = ""


@attrs.frozen
class Account:
    owner: str
    balance: int


def make_user(id: int, revision: int) -> User:
    """Return a revision of a row. Its ``score`` is the revision. Of the two indexed fields, only ``city`` changes."""
    city = f"City {(id + revision) % 499}"
    return User(f"User {id}", f"user{id}@example.com", city, 18 + id % 60, float(revision), _JOINED)


class App(replog.Service):
    users = replog.Table[int, User]()
    by_email = users.index(lambda user: user.email, unique=True)
    by_city = users.index(lambda user: user.city)
    accounts = replog.Table[int, Account]()
    locks = Locks()
    jobs = Queue[bytes]()

    @replog.command
    def add_users(self, start: int, stop: int) -> None:
        for id in range(start, stop):
            self.users[id] = make_user(id, 0)

    @replog.command
    def save(self, id: int, user: User) -> None:
        self.users[id] = user

    @replog.query
    def user(self, id: int) -> User | None:
        return self.users.get(id)

    @replog.query
    def scan(self, start: int) -> list[User]:
        return [user for _, user in self.users.scan(start=start, stop=start + PAGE_ROWS)]

    @replog.query
    def page(self, start: int) -> replog.Page[int, User]:
        return self.users.page(PAGE_ROWS, start=start)

    @replog.query
    def count(self, city_prefix: str) -> int:
        return self.by_city.count(prefix=city_prefix)

    @replog.command
    def open_accounts(self, start: int, stop: int) -> None:
        for id in range(start, stop):
            self.accounts[id] = Account(f"owner{id}", OPENING_BALANCE)

    @replog.command
    def transfer(self, source_id: int, target_id: int, amount: int) -> None:
        source = self.accounts[source_id]
        if source.balance < amount:
            raise replog.Rejected("the balance is too low")
        self.accounts[source_id] = attrs.evolve(source, balance=source.balance - amount)
        target = self.accounts[target_id]
        self.accounts[target_id] = attrs.evolve(target, balance=target.balance + amount)

    @replog.query
    def balances(self, start: int, stop: int) -> list[int]:
        return [account.balance for _, account in self.accounts.scan(start=start, stop=stop)]
