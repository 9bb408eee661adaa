"""The whole ``replog bench`` command, on a client that records its calls."""

import itertools
import signal
from contextlib import nullcontext
from unittest import mock

import pytest
import trio
import trio.testing

from replog import OutcomeUnknown, Unavailable
from tests.unit.cli.conftest import Replog


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> mock.AsyncMock:
    client = mock.AsyncMock()

    async def answer(_request: bytes, **_options: object) -> object:
        await trio.lowlevel.checkpoint()
        return mock.Mock(slot=1, reply=b"")

    client.submit.side_effect = client.query.side_effect = answer
    monkeypatch.setattr("replog.cli.bench.command.connect", lambda *_endpoints, **_options: nullcontext(client))
    return client


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["submit", "query"])
def test_only_the_named_call_is_sent(replog: Replog, client: mock.AsyncMock, kind: str) -> None:
    successes = replog("bench", f"--{kind}", "x", "--seconds", 0.01, "--json").fields["successes"]
    assert [call[:2] for call in client.method_calls] == [("members", ()), *[(kind, (b"x",))] * successes]
    assert not client.members.call_args.kwargs["is_stale"]  # the run must not include the wait for a leader


@pytest.mark.parametrize("seconds", [0.001, 60])
def test_ctrl_c_waits_for_the_calls_in_flight(replog: Replog, client: mock.AsyncMock, seconds: float) -> None:
    async def interrupt(_request: bytes, **_options: object) -> bytes:
        await trio.sleep(0.02)
        signal.raise_signal(signal.SIGINT)
        await trio.sleep(0.02)
        await trio.testing.wait_all_tasks_blocked()
        return b""

    client.query.side_effect = interrupt
    done = replog("bench", "--query", "x", "--callers", 1, "--seconds", seconds, "--json")
    assert (done.code, done.fields["successes"]) == (130, 1)


@pytest.mark.parametrize("first", [OutcomeUnknown("lost"), mock.Mock(slot=1, reply=b"")], ids=["unknown", "applied"])
def test_the_exit_code_does_not_deny_that_a_command_was_applied(
    replog: Replog, client: mock.AsyncMock, first: object
) -> None:
    client.submit.side_effect = itertools.chain([first], itertools.repeat(Unavailable("down")))
    assert replog("bench", "--submit", "x", "--callers", 2, "--seconds", 0.01).code == OutcomeUnknown.exit_code


@pytest.mark.parametrize(
    ("words", "notes"),
    [
        ("--submit x", {"raw payload"}),
        ("--codec shop_sm.calls StockQuery sku=tea", {"same arguments"}),
        ("--codec shop_sm.calls StockQuery sku=tea-{n}", set()),
    ],
)
def test_a_note_says_when_a_success_may_be_no_work(
    replog: Replog, client: mock.AsyncMock, words: str, notes: set[str]
) -> None:
    printed = replog("bench", *words.split(), "--seconds", 0.01).err
    assert {one for one in ("raw payload", "same arguments") if one in printed} == notes


@pytest.mark.slow
@pytest.mark.parametrize(("words", "callers"), [("", 16), ("--rate 0.5", 100_000), ("--rate 0.5 --callers 3", 3)])
def test_the_report_states_the_bound_on_calls_in_flight(
    replog: Replog, client: mock.AsyncMock, words: str, callers: int
) -> None:
    fields = replog("bench", "--submit", "x", "--seconds", 0.01, "--json", *words.split()).fields
    assert (fields["callers"], fields.get("arrivals_per_s")) == (callers, 0.5 if words else None)


@pytest.mark.parametrize("word", ["--rate=0", "--rate=-1", "--rate=nan", "--rate=inf", "--rate=x", "--callers=1.5"])
def test_an_invalid_load_submits_nothing(replog: Replog, client: mock.AsyncMock, word: str) -> None:
    assert replog("bench", "--submit", "x", word).code
    assert not client.method_calls


@pytest.mark.slow
@pytest.mark.parametrize("rate", [0.001, 1_000_000])
def test_unsent_calls_cause_a_warning(replog: Replog, client: mock.AsyncMock, rate: float) -> None:
    result = replog("bench", "--submit", "x", "--seconds", 0.01, "--json", "--callers", 1, "--rate", rate)
    assert ("not sent" in result.err) == bool(result.fields["not_sent"])
