"""Fixtures that run the ``shop`` command in this process, against a shop in memory."""

import json
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

import attrs
import pytest

from replog.cli.kit import run
from shop_sm.cli.app import build_app
from shop_sm.client import ShopClient

from .memory_log import MemoryLog


@attrs.frozen
class CommandResult:
    code: int
    out: str
    err: str

    @property
    def fields(self) -> dict[str, Any]:
        fields: dict[str, Any] = json.loads(self.out)
        return fields


Shop = Callable[..., CommandResult]


@pytest.fixture
def log() -> MemoryLog:
    """Return the in-memory shop that all commands of one test share."""
    return MemoryLog()


@pytest.fixture
def shop(log: MemoryLog, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Shop:
    """Return a function that runs the ``shop`` command in this process with the given arguments."""

    @asynccontextmanager
    async def open_shop(endpoints: Sequence[str], timeout_s: float) -> AsyncIterator[ShopClient]:
        yield ShopClient(log, timeout_s=timeout_s)

    for name in ("REPLOG_ENDPOINTS", "COLUMNS"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("sys.argv", ["shop"])
    monkeypatch.setattr("shop_sm.cli.connection.open_shop", open_shop)

    def run_shop(*words: object) -> CommandResult:
        capsys.readouterr()
        code = run(build_app(), [str(word) for word in words])
        output = capsys.readouterr()
        return CommandResult(int(code), output.out, output.err)

    return run_shop
