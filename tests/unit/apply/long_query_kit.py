"""A service with queries that read many rows, and a clock with which each of them is long."""

import itertools
import threading
from types import SimpleNamespace
from typing import Any

import pytest

import replog
from replog.apply.execution import read_runner
from replog.service.calls.method_lookup import method_of
from replog.storage.state import memory_store

ROWS = 300


class Accounts(replog.Service):
    """Accounts whose balances change together."""

    balances = replog.Table[int, int]()
    by_balance = balances.index(lambda balance: balance)

    @replog.command
    def fill(self, balance: int, first: int = 0, count: int = ROWS) -> None:
        self.balances.clear()
        for number in range(first, first + count):
            self.balances[number] = balance

    @replog.query
    def one(self, number: int) -> int:
        return self.balances[number]

    @replog.query
    def total(self, way: str = "scan") -> int:
        match way:
            case "len":
                return len(self.balances)
            case "count":
                return self.by_balance.count(start=1)
            case "filter":
                return sum(balance for _, balance in self.by_balance.page(ROWS, where=bool).rows)
            case "get":
                return sum(self.balances.get(number, 0) for number in range(2 * ROWS))
            case "index":
                return sum(balance for _, balance in self.by_balance.scan())
        return sum(balance for _, balance in self.balances.scan(reverse=way == "reverse"))

    @replog.query
    def guarded_total(self) -> int:
        try:
            return self.total()
        except BaseException:
            return -1

    @replog.query
    def listed(self) -> list[int]:
        return list(range(10 * ROWS))

    @replog.query
    def mapped(self) -> dict[int, int]:
        return dict.fromkeys(range(10 * ROWS), 0)

    @replog.query
    def failing(self) -> int:
        raise ValueError(self.total())

    @replog.query
    def endless(self) -> int:
        return sum(self.balances.get(number, 0) for number in itertools.count())


def request(method: Any, *arguments: Any) -> bytes:
    return method_of(method).encode_call(arguments, {})


def result(reply: bytes) -> Any:
    return method_of(Accounts.total).decode_reply(reply)


def make_every_slice_short(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the time of a query end at each checkpoint, in the appliers that are created from now on."""
    monkeypatch.setattr(read_runner, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    monkeypatch.setattr(memory_store, "_COUNTED_ROWS_MAX", ROWS // 10)


def query_threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name == "replog query"}
