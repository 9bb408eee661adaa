"""``replog table`` and ``replog timer`` against one real node."""

import io
import json
from collections.abc import Callable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from anyio.from_thread import start_blocking_portal

from replog import ClientOptions, blocking, local_cluster
from tests.unit.cli.conftest import CommandResult, Replog
from tests.unit.cli.conftest import replog as replog
from tests.unit.service.billing import Billing, Invoice, State

pytestmark = pytest.mark.processes
Run = Callable[..., CommandResult]


@pytest.fixture(scope="module")
def endpoints() -> Iterator[tuple[str, ...]]:
    starting = local_cluster(replicas=1, state_machine="tests.unit.service.billing:Billing")
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(starting) as cluster:
        yield cluster.endpoints


@pytest.fixture
def client(endpoints: tuple[str, ...]) -> Iterator[blocking.Client]:
    with blocking.connect(endpoints, options=ClientOptions(timeout_s=120)) as client:
        yield client


@pytest.fixture
def run(replog: Replog, endpoints: tuple[str, ...]) -> Run:
    return lambda *words: replog(*words, "--endpoints", endpoints[0], "--timeout", 120)


@pytest.mark.slow
def test_a_row_is_found_and_repaired(run: Run, client: blocking.Client) -> None:
    client.call(Billing.bill, 1, Invoice("\x1b[2Jé", Decimal(1990)))
    assert "mail.jobs" in run("table", "list").out
    shown = run("table", "scan", "invoices", "--index", "by_amount", "--start", "1000").out
    assert (shown.startswith('1 {"customer": "\\u001b[2Jé"'), shown.count("\n")) == (True, 1)
    row = json.dumps(json.loads(run("table", "get", "invoices", 1).out) | {"amount": "19.90"})
    tried = run("table", "set", "invoices", 1, row, "--dry-run", "--json").fields
    assert (tried["before"]["amount"], tried["after"]["amount"], tried["slot"]) == ("1990", "19.90", None)
    assert "changed: amount" in run("table", "set", "invoices", 1, row, "--if-match", tried["etag"]).out
    assert run("table", "delete", "invoices", 1, "--if-match", tried["etag"]).code == 4
    assert run("table", "get", "invoices", 1, "--json").fields["row"]["amount"] == "19.90"
    codes = [run("table", verb, "invoices", key).code for verb, key in (("delete", 1), ("get", 1), ("get", "x"))]
    assert codes == [0, 4, 2]
    assert run("table", "set", "notes", '["a", 1]', "--dryrun").code == 2


@pytest.mark.slow
def test_an_export_is_imported_from_a_pipe(
    run: Run, replog: Replog, endpoints: tuple[str, ...], client: blocking.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    for topic in ("moved", "moved too"):
        client.call(Billing.note, topic, 1, "=1\n")
    exported = run("table", "export", "notes", "--prefix", "moved", "--format", "csv").out
    assert run("table", "delete", "notes", '["moved", 1]').code == 0
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(exported.encode())))
    assert run("table", "import", "notes", "-", "--reason", "ticket 7", "--json").fields["written"] == 1
    assert run("table", "export", "notes", "--prefix", "moved", "--format", "csv").out == exported
    history = replog(
        "history",
        "notes",
        '["moved", 1]',
        "--state-machine",
        "tests.unit.service.billing:Billing",
        "--endpoints",
        endpoints[0],
    )
    assert 'table import(reason="ticket 7")' in history.out


@pytest.mark.slow
def test_a_timer_is_listed_and_cancelled(run: Run, client: blocking.Client) -> None:
    client.call(Billing.mail_later, "hello")
    (timer,) = run("timer", "list", "--method", "mail.push", "--json").fields["pending"]
    assert f'{timer["id"]}  mail.push value="hello"' in run("timer", "list").out
    assert run("timer", "cancel", "mail.push", "value=hello", "--dry-run").code == 0
    assert [run("timer", "cancel", timer["id"]).code for _ in range(2)] == [0, 4]
    assert run("timer", "list", "--method", "mail.posh").code == 2


def test_a_failed_timer_has_its_arguments_in_their_json_form(run: Run, client: blocking.Client) -> None:
    client.call(Billing.fail_soon, b"text", State.PAID)
    client.call(Billing.kv.delete, "a later slot, which fires the timer first")
    (failed,) = run("timer", "list", "--method", "fail", "--json").fields["failed"]
    assert failed["arguments"] == {"data": "text", "state": "PAID"}
    assert 'fail data="text" state="PAID"  KeyError' in run("timer", "list").out


@pytest.mark.slow
def test_a_parked_timer_is_listed_retried_and_cancelled(run: Run, client: blocking.Client) -> None:
    def listed(*options: str) -> dict[str, Any]:
        client.call(Billing.kv.delete, "a later slot, which fires the timers first")
        return run("timer", "list", "--json", *options).fields

    run("timer", "cancel", "--all-parked")
    for data in (b"one", b"two"):
        client.call(Billing.fail_soon, data, State.OPEN)
    before = listed("--limit", "1")
    (first,) = before["parked"]
    (second,) = listed("--after", before["parked_next"])["parked"]
    assert (before["parked_count"], first["error"], second["arguments"]["data"]) == (2, "KeyError: 'OPEN'", "two")
    assert f'{first["id"]}  fail data="one" state="OPEN"  KeyError' in run("timer", "list").out
    assert run("timer", "retry", "--all", "--dry-run", "--json").fields["timers"] == [first, second]
    assert run("timer", "retry", "fail", "data=two", "state=OPEN", "--json").fields["timers"] == [second]
    after = listed()
    assert (after["failed_count"] - before["failed_count"], after["parked"]) == (1, [first, second])
    wrong = [(), ("--all", "posh"), ("--all", "fail", "data=two"), ("0-" + "0" * 16,)]
    assert [run("timer", "retry", *words).code for words in wrong] == [2, 2, 2, 4]
    assert run("timer", "cancel", first["id"]).code == 0
    assert run("timer", "cancel", "fail", "--all-parked", "--json").fields["timers"] == [second]
    assert (listed()["parked_count"], run("timer", "retry", "--all").code) == (0, 0)


def test_a_single_value_needs_no_key(run: Run, client: blocking.Client) -> None:
    client.call(Billing.kv.put, "a", 1)
    assert [run("table", "get", table).code for table in ("kv.revision", "invoices")] == [0, 2]


def test_an_export_has_many_pages_and_a_row_above_the_size_of_a_request(
    run: Run, client: blocking.Client, tmp_path: Path
) -> None:
    for number in range(6):
        client.call(Billing.note, "big", number, "x" * 100_000)
    client.call(Billing.repeat_note, "big", 5, 15)
    assert run("table", "export", "notes", "--prefix", "big", "--output", tmp_path / "out").code == 0
    rows = [json.loads(line) for line in (tmp_path / "out").read_text().splitlines()]
    assert [(row["key"][1], len(row["row"])) for row in rows] == [*((n, 100_000) for n in range(5)), (5, 1_500_000)]


@pytest.mark.slow
@pytest.mark.parametrize("words", ["table list", "table export t", "table delete t 1", "timer cancel t"])
def test_an_unreachable_cluster(replog: Replog, words: str) -> None:
    assert replog(*words.split(), "--endpoints", "127.0.0.1:1", "--timeout", 0.1).code == 3


@pytest.mark.slow
def test_the_log_knows_an_internal_method_that_has_no_calls(run: Run) -> None:
    assert [run("log", "tail", "--method", name).code for name in ("kv._expire", "kv._expier")] == [0, 2]
