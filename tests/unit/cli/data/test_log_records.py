"""``replog log tail NAME``, ``append`` and ``list`` against a sandbox."""

import json
import random
import signal
from contextlib import nullcontext
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import attrs
import pytest
import trio
import trio.testing
from crc32c import crc32c

import replog
from replog.cli.data import log_appender
from replog.cli.data.log import tail
from replog.cli.data.log_append import append
from replog.cli.data.log_list import list_logs
from replog.cli.data.watch import watch
from replog.cli.inputs import payloads
from replog.cli.kit.runner import cause_of
from replog.cli.views.log_records import print_records
from replog.gateway.events import LogEvents
from replog.gateway.problems import Problem
from replog.operations.data.json_log import JsonLogReader, ReadRejected
from replog.recipes import Log
from replog.support.text_file_decoding import TextError
from replog.testing.async_client import AsyncSandboxClient
from tests.unit.recipes.log_fixtures import FastSandbox, Journal, Journal2, Note


class Picky(Log[int]):
    @replog.command
    def extend(self, values: list[int]) -> int:
        if -1 in values:
            raise replog.Rejected("negative")
        assert -2 not in values
        return super().extend(values)


@attrs.frozen
class Fragile:
    number: int

    def __attrs_post_init__(self):
        pass


class Audit(replog.Part):
    _blobs = Log[bytes]()


class App(replog.Service):
    numbers = Picky()
    fragile = Log[Fragile]()
    audit = Audit()


class Shell(AsyncSandboxClient):
    """The commands' client. It calls ``before_submit`` and ``before_read`` first."""

    def __init__(self, monkeypatch, capsys):
        super().__init__(FastSandbox(App(), command_bytes_max=1000))
        self._monkeypatch, self._capsys = monkeypatch, capsys
        self._io_loop = SimpleNamespace(session=SimpleNamespace(command_bytes_max=1000))
        self.before_submit = self.before_read = lambda: None
        for module in ("log", "log_append", "log_list", "watch"):
            monkeypatch.setattr(f"replog.cli.data.{module}.connect", lambda *_, **__: nullcontext(self))
        monkeypatch.setattr(payloads, "stdin_descriptor", lambda: 0)
        monkeypatch.setattr(log_appender, "BATCH_LINES_MAX", 5)

    @property
    def sandbox(self):
        return self._replog_sandbox

    async def submit(self, payload):
        self.before_submit()
        await trio.testing.wait_all_tasks_blocked()
        return await super().submit(payload)

    async def read(self, request, **options):
        self.before_read()
        return await super().read(request)

    def printed(self):
        return list(map(json.loads, self._capsys.readouterr().out.splitlines()))

    def append(self, name, text, chunk_bytes=1000):
        """Return the report and the error."""
        chunks = (text[at : at + chunk_bytes].encode() for at in range(0, len(text), chunk_bytes))
        self._monkeypatch.setattr(payloads, "read_available", lambda _: next(chunks, b""))
        try:
            append(name, json=True)
        except BaseException as error:
            return self.printed()[0], cause_of(error)
        return self.printed()[0], None

    def values(self, name="numbers", **options):
        tail(name, json=True, **options)
        return [record["value"] for record in self.printed()]


@pytest.fixture
def shell(monkeypatch, capsys):
    return Shell(monkeypatch, capsys)


@pytest.mark.slow
@pytest.mark.parametrize("bad", ["1,2", "[1", '"a"', "1.5", "NaN", '1],"expect":[0', "-1", "-2", "9" * 3000], ids=len)
def test_the_log_has_exactly_the_lines_before_a_bad_one(shell, bad):
    chance = random.Random(bad)
    lines = [chance.choice([str(number), f"{number}\r", " "]) for number in range(chance.randrange(20))]
    report, error = shell.append("numbers", "\n".join([*lines, bad, "7", bad]), chance.choice([7, 1000]))
    numbers = [int(line) for line in lines if line.strip()]
    assert shell.values(after="0") == numbers
    assert (report["lines"], report["records"], report["unknown_lines"]) == (len(lines), len(numbers), 0)
    assert str(error).startswith(f"line {len(lines) + 1}: ")
    assert (error.exit_code == 6) == bool(numbers)


@pytest.mark.parametrize(
    ("kind", "unknown"),
    [(replog.Unavailable, 0), (replog.NotAllowed, 0), (replog.OutcomeUnknown, 5), (replog.SessionExpired, 5)],
)
def test_an_unanswered_batch_is_neither_counted_nor_repeated(shell, kind, unknown):
    def fail():
        if shell.sandbox.call(App.numbers.last_position):
            shell.before_submit = lambda: None
            raise kind("an outage")

    shell.before_submit = fail
    report, error = shell.append("numbers", "1\n" * 12)
    assert (report["lines"], report["unknown_lines"], error.exit_code, shell.values()) == (5, unknown, 6, [1] * 5)


def test_ctrl_c_waits_for_the_batch_in_flight(shell):
    shell.before_submit = lambda: signal.raise_signal(signal.SIGINT)
    report, error = shell.append("numbers", "1\n" * 12)
    assert (report["lines"], report["unknown_lines"], shell.values()) == (5, 0, [1] * 5)
    assert isinstance(error, KeyboardInterrupt)


def test_values_are_exact_also_in_a_hidden_log_of_a_part(shell):
    assert shell.append("audit._blobs", '"0xff00"\n"é"')[1] is shell.append("numbers", str(2**60 + 1))[1] is None
    assert [one.value for one in shell.sandbox.call(App.audit._blobs.read)] == [b"\xff\0", "é".encode()]
    assert (shell.values("audit._blobs"), shell.values()) == (["0xff00", "é"], [str(2**60 + 1)])


def test_the_input_keeps_its_types_across_an_activation(shell):
    shell._replog_sandbox = FastSandbox(Journal())
    shell.sandbox.restart(Journal2())
    shell.sandbox.call(Journal.notes.append, Note("a"))
    assert shell.values("notes") == [{"text": "a"}]
    shell.before_submit = lambda: (shell.sandbox.upgrade(), setattr(shell, "before_submit", lambda: None))
    assert shell.append("notes", '{"text": "a"}\n' * 7)[1] is None
    assert shell.values("notes") == [{"body": "a"}] * 8


@pytest.mark.slow
@pytest.mark.parametrize("trimmed", [0, 9, 14])
def test_tail_selects_like_a_slice(shell, monkeypatch, trimmed):
    monkeypatch.setattr("replog.operations.data.json_log.READ_RECORDS_MAX", 4)
    shell.sandbox.call(App.numbers.extend, numbers := list(range(1, 15)))
    cursors = [record.cursor for record in shell.sandbox.call(App.numbers.read)]
    shell.sandbox.call(App.numbers.trim, trimmed)
    for lines in (None, 0, 6, 99):
        assert shell.values(lines=lines) == numbers[max(trimmed, 14 - (10 if lines is None else lines)) :]
        for position, after in [(trimmed, "start"), (0, "0"), (8, cursors[7]), (9, cursors[8]), (14, "14"), (-1, "15")]:
            with pytest.raises(ReadRejected) if position < trimmed else nullcontext():
                assert shell.values(after=after, lines=lines) == numbers[position:][:lines]


def test_tail_ends_although_the_log_keeps_growing(shell):
    shell.before_read = lambda: shell.sandbox.call(App.numbers.append, 1)
    assert len(shell.values(lines=2)) == 2


@pytest.mark.parametrize(
    ("name", "options"),
    [("number", {}), (None, {"after": "1"}), ("numbers", {"from_slot": 1}), ("numbers", {"after": "-1"})],
)
def test_tail_refuses_what_it_would_ignore(shell, name, options):
    with pytest.raises(replog.ConfigError):
        tail(name, **options)


def test_a_cursor_of_another_history_is_refused(shell):
    for sandbox in (shell.sandbox, other := FastSandbox(App(), now=datetime(2031, 1, 1, tzinfo=UTC))):
        sandbox.call(App.numbers.extend, [1, 2])
    with pytest.raises(ReadRejected, match="restored"):
        shell.values(after=other.call(App.numbers.read)[0].cursor)


def test_tail_prints_the_records_before_an_undecodable_one(shell, monkeypatch):
    shell.sandbox.call(App.fragile.extend, list(map(Fragile, [3, 2, 1, 0, 5])))
    monkeypatch.setattr(
        Fragile, "__attrs_post_init__", lambda self: self.number or object.__setattr__(self, "number", "")
    )
    with pytest.raises(replog.CommandFailed, match="record 4 "):
        shell.values("fragile")
    assert (len(shell.printed()), shell.values("fragile", after="4")) == (3, [{"number": 5}])
    with pytest.raises(Problem):  # after CommandFailed, a stream would send its reader back to the start
        trio.run(LogEvents(JsonLogReader(shell, "fragile", "3"), []).next, float("inf"))


async def test_a_trim_that_overtakes_a_reader_is_an_error(shell):
    shell.sandbox.call(App.numbers.extend, [1, 2, 3])
    await (reader := JsonLogReader(shell, "numbers", "start")).read(1)
    shell.sandbox.call(App.numbers.trim, 2)
    with pytest.raises(ReadRejected):
        await reader.read()


async def test_following_outlasts_an_outage_and_does_not_poll(shell, nursery, autojump_clock):
    def fail():
        raise replog.Unavailable("no leader")

    nursery.start_soon(lambda: print_records(shell, "numbers", None, 0, is_endless=True, is_json=True))
    await trio.sleep(1)
    shell.before_read, reads = fail, []
    shell.sandbox.call(App.numbers.append, 7)
    await trio.sleep(1)
    shell.before_read = lambda: reads.append(1)
    await trio.sleep(10)
    assert ([record["value"] for record in shell.printed()], reads) == ([7], [1])


def test_watch_prints_records_or_a_hint(shell, capsys):
    shell.sandbox.call(App.numbers.append, 7)
    watch("numbers", once=True)
    assert capsys.readouterr().out.split()[::2] == ["1", "7"]
    watch("numbers", once=True, json=True)
    out, err = capsys.readouterr()
    assert (len(json.loads(out)["changes"]), "replog log tail numbers" in err) == (2, True)


def test_list_shows_only_a_finished_checkpoint(shell, capsys):
    call, log = shell.sandbox.call, App.numbers
    call(log.extend, [1] * 9)
    call(log._begin_upload, 8)
    call(log._checkpoints.add_chunk, upload := call(log._begin_upload, 5), b"data")
    call(log._finish_upload, upload, 4, crc32c(b"data"), 2)
    list_logs()
    rows = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()[1:]]
    assert rows == ["audit._blobs 0 - 0 - -", "fragile 0 - 0 - -", "numbers 7 3 9 5 4"]


def test_a_line_that_cannot_fit_is_refused_before_it_is_parsed(shell, monkeypatch):
    monkeypatch.setattr(log_appender, "PARSED_LINE_BYTES_MAX", 100)  # the cluster's limit is higher, so line 2 fits
    report, error = shell.append("numbers", f"1\n{2:500}\n{'[' * 5000}", 100)
    assert (type(error), report["lines"], shell.values()) == (TextError, 2, [1, 2])


def test_whole_records_are_appended_with_one_warning(shell, monkeypatch):
    class Documents(replog.Service):
        documents = Log[dict[str, Any]]()

    shell._replog_sandbox = FastSandbox(Documents())
    monkeypatch.setattr(log_appender, "print_note", (warnings := []).append)
    shell.append("documents", '{"position": 1, "value": 2}\n' * 7)
    assert not warnings
    tail("documents", json=True)
    shell.append("documents", "\n".join(map(json.dumps, records := shell.printed())))
    assert (len(warnings), shell.values("documents", after="7")) == (1, records)
