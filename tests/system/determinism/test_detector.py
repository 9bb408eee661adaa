"""The detector names a command's side effects and a conversion's impure calls at the application's line."""

import copy
import cProfile
import dataclasses
import email.utils
import gc
import gzip
import io
import json
import logging
import os
import pdb
import random
import secrets
import shutil
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import uuid
import warnings
from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from functools import partial
from pathlib import Path
from time import time as renamed_clock
from types import FrameType, SimpleNamespace
from typing import Any
from zoneinfo import ZoneInfo

import attrs
import pydantic
import pytest
import structlog

import replog
from replog import NondeterminismWarning
from replog.apply.checks.call_sites import CallSite
from replog.apply.checks.detector import Detector
from replog.testing import Sandbox
from tests.call_counts import without_garbage_collection

ACTIONS: list[Callable[[], object]] = []
"""The last one is the body of ``App.act``."""


class App(replog.Service):
    runs = replog.Table[str, int]()

    @replog.command
    def act(self) -> str:
        self.runs["act"] = self.runs.get("act", 0) + 1
        return repr(ACTIONS[-1]())

    @replog.command
    def act_later(self) -> None:
        self.after(timedelta(seconds=1), self.act)

    @replog.query
    def look(self) -> str:
        return repr(ACTIONS[-1]())


@dataclasses.dataclass
class Stamped:
    at: float = dataclasses.field(default_factory=time.time)


@attrs.define
class Keyed:
    key: uuid.UUID = attrs.Factory(uuid.uuid4)


class Model(pydantic.BaseModel):
    at: datetime = pydantic.Field(default_factory=partial(datetime.now, UTC))


def act(action: Callable[[], object]) -> tuple[str, list[warnings.WarningMessage]]:
    """Run ``action`` in a command, and return its result as text and the warnings."""
    ACTIONS[:] = [action]
    with warnings.catch_warnings(record=True, action="always") as caught:
        result = Sandbox(App()).call(App.act)
    return result, [one for one in caught if one.category is NondeterminismWarning]


FILE, NETWORK, PROCESS, SLEEP = "pass the data", "pass the answer", "pass the result", "set a timer"
MOMENT = datetime(2030, 1, 1, tzinfo=UTC)
IMPURE = [
    (lambda: time.time(), "calls time.time()"),
    (lambda: renamed_clock(), "calls time.time()"),
    (lambda: time.monotonic_ns(), "calls time.monotonic_ns()"),
    (lambda: time.strftime("%Y"), "calls time.strftime()"),
    (lambda: time.gmtime(), "calls time.gmtime()"),
    (lambda: datetime.now(UTC), "calls datetime.now()"),
    (lambda: date.today(), "calls date.today()"),
    (lambda: email.utils.formatdate(), "calls formatdate()"),
    (lambda: Stamped(), "calls Stamped(), which calls time.time(),"),
    (lambda: Model(), "calls Model(), which calls datetime.now(),"),
    (lambda: Model.model_validate({}), "calls model_validate(), which calls datetime.now(),"),
    (lambda: datetime.fromtimestamp(0), "calls datetime.fromtimestamp()"),
    (lambda: MOMENT.astimezone(), "calls datetime.astimezone()"),
    (lambda: datetime(2030, 1, 1).timestamp(), "calls datetime.timestamp()"),
    (lambda: ZoneInfo.no_cache("Europe/Oslo"), "calls ZoneInfo()"),
    (lambda: uuid.uuid4(), "calls uuid4()"),
    (lambda: Keyed(), "calls Keyed(), which calls uuid4(),"),
    (lambda: random.random(), "calls random.random()"),
    (lambda: random.choice("ab"), "calls choice()"),
    (lambda: random.Random().randint(1, 6), "calls randint()"),
    (lambda: random.SystemRandom().random(), "calls random()"),
    (lambda: secrets.token_hex(), "calls token_hex()"),
    (lambda: os.environ["PATH"], "reads os.environ"),
    (lambda: os.environ.get("UNSET"), "reads os.environ"),
    (lambda: "UNSET" in os.environ, "reads os.environ"),
    (lambda: os.getenv("UNSET"), "reads os.environ"),
    (lambda: os.path.expandvars("$PATH"), "calls expandvars()"),
    (lambda: os.getpid(), "calls os.getpid()"),
    (lambda: socket.gethostname(), "calls socket.gethostname()"),
]
MISTAKES = [
    (lambda: open(__file__).close(), "calls open()", FILE),
    (lambda: Path(__file__).read_text(), "calls read_text()", FILE),
    (lambda: os.path.exists("absent"), "calls exists()", FILE),
    (lambda: shutil.which("absent"), "calls which()", FILE),
    (lambda: tempfile.TemporaryFile().close(), "calls TemporaryFile()", FILE),
    (lambda: sqlite3.connect(":memory:").close(), "calls sqlite3.connect()", FILE),
    (lambda: socket.socket().close(), "calls socket()", NETWORK),
    (lambda: socket.gethostbyname("127.0.0.1"), "calls socket.gethostbyname()", NETWORK),
    (lambda: subprocess.run(["true"]), "calls run()", PROCESS),
    (lambda: os.system("true"), "calls os.system()", PROCESS),
    (lambda: threading.Thread(target=int).start(), "calls start()", PROCESS),
    (lambda: time.sleep(0), "calls time.sleep()", SLEEP),
    (lambda: threading.Event().wait(0), "calls wait()", SLEEP),
]


@pytest.mark.parametrize(("action", "what", "advice"), MISTAKES, ids=[what for _, what, _ in MISTAKES])
def test_a_call_is_named_at_its_line_with_advice(action: Callable[[], object], what: str, advice: str) -> None:
    (warning,) = act(action)[1]
    line = action.__code__.co_firstlineno
    assert (warning.filename, warning.lineno) == (__file__, line)
    assert str(warning.message).startswith(f"tests/system/determinism/test_detector.py:{line} {what} in a command; ")
    assert advice in str(warning.message)


def converted(action: Callable[[], object]) -> list[CallSite]:
    """Run ``action`` as a conversion of a row, and return its impure calls."""
    detector = Detector(None)
    detector.run(action)
    return [finding.site for finding in detector.take()]


@pytest.mark.parametrize(("action", "what"), IMPURE, ids=[what for _, what in IMPURE])
def test_an_impure_call_is_named_in_a_conversion_and_not_in_a_command(action: Callable[[], object], what: str) -> None:
    (site,) = converted(action)
    assert (site.path, site.line, site.action) == (__file__, action.__code__.co_firstlineno, what)
    assert act(action)[1] == []


def test_a_librarys_first_use_of_mimetypes_is_impure_and_no_side_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    guess = installed("uploads", "import mimetypes\ndef guess(): return mimetypes.guess_type('a.png')")["guess"]
    for run, count in ((converted, 1), (lambda action: act(action)[1], 0)):
        monkeypatch.setattr("mimetypes._db", None)
        assert len(run(lambda: guess())) == count


def test_a_file_and_a_socket_that_were_opened_earlier_are_named() -> None:
    near, far = socket.socketpair()
    with near, far, open(__file__) as file:
        assert "calls file.readline()" in str(act(lambda: file.readline())[1][0].message)
        assert "calls socket.sendall()" in str(act(lambda: near.sendall(b"x"))[1][0].message)


class TimedHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        time.sleep(0)


class Finalized:
    def __del__(self) -> None:
        time.sleep(0)


def log_through_own_handler() -> None:
    logger = logging.Logger("timed")
    logger.addHandler(TimedHandler())
    logger.warning("paid", stack_info=True)


def seed_later() -> float:
    generator = random.Random()
    generator.seed(5)
    return copy.deepcopy(generator).random()


def collect_with_a_callback() -> None:
    gc.callbacks.append(lambda phase, facts: time.sleep(0))
    gc.collect(0)
    gc.callbacks.pop()


HARMLESS = [
    log_through_own_handler,
    seed_later,
    collect_with_a_callback,
    lambda: structlog.get_logger().info("paid"),
    lambda: print("paid"),
    lambda: warnings.warn("old", DeprecationWarning, stacklevel=1),
    lambda: Finalized() is None,
    lambda: random.Random(7).sample(range(9), 3),
    lambda: random.Random("order-7").random(),
    lambda: uuid.uuid5(uuid.NAMESPACE_DNS, "a"),
    lambda: (time.gmtime(0), time.strftime("%Y", time.gmtime(0)), MOMENT.strftime("%Y"), MOMENT.time()),
    lambda: (datetime.fromtimestamp(0, UTC), datetime.fromtimestamp(0, tz=UTC), MOMENT.astimezone(UTC)),
    lambda: (MOMENT.timestamp(), datetime.strptime("2030", "%Y")),
    lambda: (io.StringIO("a").read(), "a".replace("a", "b"), [1].remove(1), os.path.join("a", "b")),
    lambda: (io.TextIOWrapper(io.BytesIO(b"a"), "utf-8").read(), io.BufferedReader(io.BytesIO(b"a")).readline()),
    lambda: gzip.GzipFile(fileobj=io.BytesIO(gzip.compress(b"a", mtime=0))).read(),
    lambda: (Model(at=MOMENT), Stamped(0.0), pydantic.TypeAdapter(list[int]).validate_python(["1"])),
]


@pytest.mark.parametrize("action", HARMLESS)
def test_a_harmless_call_gives_no_warning(action: Callable[[], object]) -> None:
    assert [str(one.message) for one in act(action)[1]] == []
    with warnings.catch_warnings(action="ignore"):
        assert converted(action) == []


def test_a_first_import_gives_no_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "imported_late.py").write_text("import os, time\nSTART = time.sleep(0), os.listdir()\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert act(lambda: __import__("imported_late"))[1] == []
    del sys.modules["imported_late"]


def installed(package: str, source: str, **names: object) -> dict[str, Any]:
    """Return the variables of a module that seems to be installed."""
    variables = {"__name__": package, **names}
    exec(compile(source, f"/venv/site-packages/{package}/__init__.py", "exec"), variables)
    return variables


def test_an_installed_library_is_named_at_the_line_that_calls_it() -> None:
    new_id = installed("ids", "import os\ndef new_id(): return os.path.exists('id')")["new_id"]
    (warning,) = act(lambda: new_id())[1]
    assert warning.filename == __file__
    assert "calls new_id(), which calls exists(), in a command" in str(warning.message)


def test_a_decorator_for_telemetry_is_harmless_and_the_function_inside_it_is_not() -> None:
    source = "def trace(f):\n def wrapper(*args, **kwargs): return clock(), f(*args, **kwargs)\n return wrapper"
    trace = installed("sentry_sdk", source, clock=os.listdir)["trace"]
    assert act(lambda: trace(int)())[1] == []
    (warning,) = act(trace(lambda: os.listdir()))[1]
    assert "calls os.listdir()" in str(warning.message)


def test_an_installed_application_is_named_at_its_own_line() -> None:
    new_id = installed("ids", "import os\ndef new_id(): return os.path.exists('id')")["new_id"]
    source = "def key(): return new_id()\nclass Plain(Base):\n def apply(self, state, command): return bytes(key())"
    machine = installed("billing", f"{source}\n query = None", new_id=new_id, Base=replog.StateMachine)["Plain"]()
    with pytest.warns(NondeterminismWarning, match=r"^billing/__init__.py:1 calls new_id\(\)"):
        Sandbox(machine).submit(b"")


def test_a_timer_is_watched_and_a_query_is_not() -> None:
    ACTIONS[:] = [lambda: time.sleep(0)]
    sandbox = Sandbox(App())
    sandbox.call(App.look)
    sandbox.call(App.act_later)
    with pytest.warns(NondeterminismWarning, match="in a timer"):
        sandbox.advance(timedelta(seconds=1))


class Plain(replog.StateMachine, version=2):
    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        return bytes(time.sleep(0) or 0)

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return b""

    def migrate_step(self, state: replog.State, migration: replog.Migration) -> None:
        os.listdir()


def test_a_plain_state_machine_and_its_migration_are_watched() -> None:
    sandbox = Sandbox(Plain(), version=1)
    with pytest.warns(NondeterminismWarning, match=r"with state\.schedule"):
        sandbox.submit(b"")
    with pytest.warns(NondeterminismWarning, match="in a migration"):
        sandbox.upgrade()


def test_a_command_cannot_swallow_the_error_and_the_sandbox_goes_on() -> None:
    def swallow() -> None:
        with suppress(BaseException):
            time.sleep(0)

    ACTIONS[:] = [swallow]
    sandbox = Sandbox(App())
    for count in (1, 2):
        with warnings.catch_warnings(action="error"), pytest.raises(NondeterminismWarning):
            sandbox.call(App.act)
        assert sandbox.rows(App.runs) == {"act": count}


def test_a_command_that_fails_is_reported_too() -> None:
    ACTIONS[:] = [lambda: Path("absent").read_text()]
    with pytest.warns(NondeterminismWarning), pytest.raises(replog.CommandFailed, match="FileNotFoundError"):
        Sandbox(App()).call(App.act)


def test_the_default_filter_shows_a_line_once() -> None:
    ACTIONS[:] = [lambda: time.sleep(0)]
    sandbox = Sandbox(App())
    with warnings.catch_warnings(record=True, action="default") as caught:
        sandbox.call(App.act)
        sandbox.call(App.act)
    assert len(caught) == 1


def python_depth() -> int:
    try:
        return python_depth() + 1
    except RecursionError:
        return 0


class Unwatched(Sandbox):
    def _new_detector(self, machine: replog.StateMachine) -> Detector:
        detector = Detector(machine)
        detector.is_enabled = False
        return detector


@without_garbage_collection()  # a finalizer would overflow too
def test_the_deepest_json_that_parses_without_the_detector_parses_with_it() -> None:
    def parses(sandbox: Sandbox, depth: int) -> bool:
        ACTIONS[:] = [lambda: len(json.loads("[" * depth + "]" * depth))]
        with suppress(replog.CommandFailed):
            return bool(sandbox.call(App.act))
        return False

    too_deep = bisect_left(range(1, 1_000_000), True, key=lambda depth: not parses(Unwatched(App()), depth)) + 1
    assert (parses(Sandbox(App()), too_deep - 1), parses(Sandbox(App()), too_deep)) == (True, False)


@without_garbage_collection()
def test_the_stack_overflows_at_the_same_depth_as_without_the_detector() -> None:
    ACTIONS[:] = [python_depth]
    watched, unwatched = Sandbox(App()), Unwatched(App())
    assert watched.call(App.act) == unwatched.call(App.act)
    assert watched.digest == unwatched.digest
    assert sys.getprofile() is None


@pytest.mark.parametrize("calls_max", [sys.maxsize, *range(20, 28)])
def test_the_hook_may_be_removed_during_a_garbage_collection(calls_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """An overflow or the last watched call removes the hook. A regression crashes the interpreter."""

    def recurse(state: object, nested: object) -> None:
        recurse(state, [nested])

    monkeypatch.setattr(sys, "unraisablehook", id)  # the callback overflows too
    watched, thresholds = Detector(App(), calls_max).watching(recurse), gc.get_threshold()
    gc.callbacks.append(lambda phase, facts: None)
    gc.set_threshold(1, 10**9, 10**9)
    try:
        with pytest.raises(RecursionError):
            watched(SimpleNamespace(discard_writes=int), None)
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.pop()


def test_a_long_command_runs_once_and_only_its_start_is_watched() -> None:
    calls = []

    def long(state: object, command: object) -> None:
        time.sleep(0)
        calls.extend(range(100))
        for _ in range(100):
            len(calls)
        os.listdir()

    detector, unused = Detector(App(), calls_max=50), Any
    detector.watching(long)(unused, replog.Command(b"", 1, 0, 1, 0, 1))
    assert (len(calls), [one.site.action for one in detector.take()]) == (100, ["calls time.sleep()"])


def test_it_works_beside_a_trace_function_such_as_that_of_coverage() -> None:
    lines = []

    def trace(frame: FrameType, event: str, argument: object) -> Any:
        lines.append((frame.f_code.co_name, event, time.sleep(0)))
        return trace

    def traced() -> None:
        os.listdir()

    def measure() -> None:
        before = sys.gettrace()
        sys.settrace(trace)
        traced()
        sys.settrace(before)

    (warning,) = act(measure)[1]
    assert "os.listdir()" in str(warning.message)
    assert ("traced", "line") in [line[:2] for line in lines]


def test_it_works_beside_a_debugger() -> None:
    screen = io.StringIO()

    def debugged() -> None:
        typed = io.StringIO("p os.path.exists('.')\nnext\nlist\ncontinue\n")
        pdb.Pdb(stdin=typed, stdout=screen, nosigint=True, readrc=False).set_trace()
        time.sleep(0)
        os.listdir()

    tracer = sys.gettrace()
    try:
        caught = act(debugged)[1]
    finally:
        sys.settrace(tracer)
    assert "True" in screen.getvalue()
    assert [str(one.message).split()[2] for one in caught] == ["time.sleep()", "os.listdir()"]


def test_a_profiler_keeps_its_hook() -> None:
    with cProfile.Profile():
        hook = sys.getprofile()
        act(lambda: time.sleep(0))
        assert sys.getprofile() is hook
