"""The examples in the rules for imports, queues, logs, clients and the gateway run as written, in a sandbox."""

import doctest
import re
import shlex
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from decimal import Decimal
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import replog
from replog.cli.app import build_app
from replog.cli.kit import run
from replog.operations.data import repair
from replog.testing import Sandbox
from tests.unit.cli.data.test_table_import import Client as ImportClient
from tests.unit.client.core.test_load_shedder import CAPACITY_PER_S, outcomes
from tests.unit.gateway.test_calls import Cluster

from .page_runner import ROOT, Block, blocks, commands, file_name, matches_expected_output

pytestmark = pytest.mark.slow
LoadModule = Callable[[str], Any]


def text_of(page: str) -> str:
    return (ROOT / "docs/reference" / page).read_text()


def blocks_of(page: str, kind: str) -> list[Block]:
    return [block for block in blocks(text_of(page)) if block.kind == kind]


@pytest.fixture
def load_module(monkeypatch: pytest.MonkeyPatch) -> LoadModule:
    """Return a function that imports the only Python block of a page, under the name in its first line."""

    def load(page: str) -> ModuleType:
        (block,) = blocks_of(page, "python")
        module = ModuleType(file_name(block).removesuffix(".py"))
        del module.__spec__  # a traceback warns if it is None
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(compile(block.text, page, "exec", dont_inherit=True), vars(module))
        return module

    return load


def check_session(page: str) -> None:
    """Run the only interactive session of a page as a doctest."""
    (block,) = blocks_of(page, "pycon")
    session = doctest.DocTestParser().get_doctest(block.text, {"__name__": __name__}, page, page, block.line)
    report: list[str] = []
    result = doctest.DocTestRunner(verbose=False, optionflags=doctest.ELLIPSIS).run(session, out=report.append)
    assert result.attempted
    assert not result.failed, "".join(report)


def test_a_crash_costs_every_taken_job_an_attempt() -> None:
    check_session("queue-rules.md")


def test_a_field_can_be_rolled_back_until_a_record_uses_it(load_module: LoadModule) -> None:
    load_module("log-rules.md")
    check_session("log-rules.md")


def test_a_further_row_decides_the_ambiguous_cells(
    load_module: LoadModule, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    post = load_module("import-rules.md")
    sandbox = Sandbox(post.Post())
    client = ImportClient(sandbox)

    @asynccontextmanager
    async def open_repairs(*_arguments: object) -> AsyncIterator[repair.RepairClient]:
        yield repair.RepairClient(client, 1.0)

    monkeypatch.setattr("replog.cli.data.table_import.open_repairs", open_repairs)
    monkeypatch.chdir(tmp_path)
    session = "".join(block.text for block in blocks_of("import-rules.md", "console"))
    for command, expected in commands(session):
        program, *words = shlex.split(command)
        if program == "replog":
            run(build_app(words), words)
            output = capsys.readouterr()
            assert matches_expected_output(expected, output.err + output.out), output
        else:
            subprocess.run(["bash", "-c", command], check=True)
    assert sandbox.rows(post.Post.parcels)[1] == post.Parcel("NA", Decimal("1.2"), 3)


class UnreliableClient:
    """Raises ``OutcomeUnknown`` for the first call, which may have been applied, and ``Unavailable`` for the second."""

    def __init__(self, sandbox: Sandbox, *, is_applied: bool) -> None:
        self._sandbox = sandbox
        self._is_applied = is_applied
        self._calls = 0

    def call(self, method: Any, *arguments: object) -> object:
        self._calls += 1
        if self._calls == 1:
            if self._is_applied:
                self._sandbox.call(method, *arguments)
            raise replog.OutcomeUnknown.of_request("the reply was lost.")
        if self._calls == 2:
            raise replog.Unavailable("the command is not settled.")
        return self._sandbox.call(method, *arguments)


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_payment_without_a_key_is_made_once(load_module: LoadModule, is_applied: bool) -> None:
    payments = load_module("client-rules.md")
    sandbox = Sandbox(payments.Payments())
    payments.pay_once(UnreliableClient(sandbox, is_applied=is_applied), "o-1", 500)
    assert sandbox.rows(payments.Payments.paid) == {"o-1": 500}


def test_a_client_sheds_half_of_a_double_load() -> None:
    premise = f"answers {CAPACITY_PER_S} commands a second, and a program starts {2 * CAPACITY_PER_S} with"
    assert premise in text_of("client-rules.md")
    counts = outcomes(lambda _: 2, timeouts_s=[10], judged_s=(30, 90))
    assert counts["success"] / 60 == pytest.approx(CAPACITY_PER_S, rel=0.05)
    assert counts["shed"] / counts.total() == pytest.approx(0.5, rel=0.1)


def test_the_version_header_decides_what_a_price_means(load_module: LoadModule) -> None:
    prices = load_module("gateway-rules.md")
    rows = re.findall(r"^\| (\d) \| (\d|None) \| (.+) \|$", text_of("gateway-rules.md"), re.MULTILINE)
    assert len(rows) == 3
    for active, header, stored in rows:
        cluster = Cluster(prices.Prices())
        cluster.sandbox = Sandbox(prices.Prices(), version=1)
        if active == "2":
            cluster.sandbox.upgrade()
        version = 0 if header == "None" else int(header)
        problem = cluster.call("set", None, "ann", version, item="tea", price=250)
        cents = cluster.sandbox.rows(prices.Prices.cents)
        if stored.isdecimal():
            assert (problem, cents) == (None, {"tea": int(stored)})
        else:
            assert (f"gets {problem.status}" in stored, cents) == (True, {})
