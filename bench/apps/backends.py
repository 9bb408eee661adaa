"""The operations that a system provides to the workloads. One backend object is one connection."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Protocol

from .order_ledger import Basket, ShopTotals
from .service import User

type Transfer = Callable[[int, int, int], object]
"""Moves an amount between two accounts and blocks until that is durable. It takes the source, target and amount."""
type ConnectBlocking = Callable[[Sequence[str]], AbstractContextManager[Transfer]]
"""Connects a blocking client to the given endpoints."""


class LockBackend(Protocol):
    def hold(self, name: str) -> AbstractAsyncContextManager[int]:
        """Hold a lock during an ``async with`` block, which gets the fencing token."""


class OrderBackend(Protocol):
    async def open_shop(self) -> None:
        """Store the products, their stock and the customers."""

    async def place(self, order: str, basket: Basket) -> int:
        """Place an order, reserve its stock, and return its total price."""

    async def shop_totals(self) -> ShopTotals:
        """Read the number of orders and the reserved stock."""


class GrownOrderBackend(OrderBackend, Protocol):
    async def settle(self) -> None:
        """Wait until every server has finished the background work that the orders so far have caused."""


class DataBackend(Protocol):
    """Tables and a job queue. Reads return rows in the driver's own form, except for ``page_objects``."""

    async def add_users(self, count: int) -> None:
        """Store revision 0 of the users with ids below ``count``."""

    def save(self, id: int, user: User) -> Awaitable[object]:
        """Insert or replace a user."""

    def user(self, id: int) -> Awaitable[Any]:
        """Read a user's row, or None."""

    def scan(self, start: int) -> Awaitable[Sequence[Any]]:
        """Read the rows of ``PAGE_ROWS`` consecutive users."""

    def page(self, start: int) -> Awaitable[Sequence[Any]]:
        """Read the same rows, each as a sequence that begins with the id."""

    def page_objects(self, start: int) -> Awaitable[Sequence[tuple[int, User]]]:
        """Read the same rows as ids and ``User`` objects."""

    def as_user(self, row: Any) -> User:
        """Convert a row that one of these reads returned."""

    def count(self, city_prefix: str) -> Awaitable[int]:
        """Count the users whose city starts with a prefix."""

    async def open_accounts(self, start: int, stop: int) -> None:
        """Create a range of accounts, each with the opening balance."""

    def transfer(self, source_id: int, target_id: int, amount: int) -> Awaitable[object]:
        """Move an amount between two accounts atomically."""

    async def balances(self, count: int) -> list[int]:
        """Return the balances of the accounts with ids below ``count``, in the order of their ids."""

    def push(self, value: bytes) -> Awaitable[object]:
        """Add a job."""

    async def work(self, on_done: Callable[[bytes], None], ahead: int) -> None:
        """Take and acknowledge jobs until cancelled. Call ``on_done`` with the value after each acknowledgement.

        replog's worker may take ``ahead`` further jobs with an acknowledgement.
        """

    async def unfinished_jobs(self) -> int:
        """Return the number of jobs in the queue, in any state."""
