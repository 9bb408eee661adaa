"""A command fails if it treats a variable of its process as replicated, and a memo keeps working (D5)."""

import itertools
import re
import runpy
from datetime import timedelta
from textwrap import indent

import pytest

import replog
from replog.apply.checks.attributes import AttributeGuard
from replog.apply.deploys.versions import PROCESS_VARIABLES
from replog.testing import Sandbox
from shop_sm import Shop
from tests.unit.service.cluster_versions import finalize, unfinalized

from .replica_pair import Replicas

PROGRAM = """
import collections, contextlib, functools, io, itertools, weakref
import replog

_prices, _blocked, _recent = {{}}, set(), collections.deque()
_rows = weakref.WeakValueDictionary()

@functools.lru_cache
def rate(item):
    return 1

def forget(key):
    _prices.pop(key, None)

def evict(key):
    _prices.pop(key, None)

def traced(function):
    def wrapper(*arguments):
        return function(*arguments)
    return wrapper

@traced
def unblock(key):
    _blocked.discard(key)

class Tickets(replog.Part):
    def __init__(self):
        super().__init__()
        self.serials = itertools.count()

class Base:
    inherited = itertools.count()

    @staticmethod
    def _drop(key):
        _prices.pop(key, None)

class App(Base, replog.Service):
    rows = replog.Table[str, int]()
    tickets = Tickets()
    numbers = itertools.count(1)
    codes = (str(number) for number in itertools.count())
    next_id = itertools.count().__next__
    series = {{"order": itertools.count()}}
    trace = io.StringIO()
    price_cache = {{}}

    @replog.command
    def run(self, item: str, flag: bool = True) -> None:
        self.rows[item] = 1
{body}

    @replog.query
    def look(self, item: str) -> int:
        forget(item)
        next(self.numbers)
        return len(self.rows)
"""

REFUSED = [
    ("App.numbers", "next(self.numbers)"),
    ("App.numbers", "next(App.numbers)"),
    ("App.numbers", "list(zip(item, self.numbers))"),
    ("App.numbers", "with contextlib.suppress(Exception): next(self.numbers)"),
    ("App.codes", "self.codes.send(None)"),
    ("App.next_id", "self.next_id()"),
    ("App.series", "next(self.series['order'])"),
    ("Base.inherited", "next(self.inherited)"),
    ("Tickets.serials", "next(self.tickets.serials)"),
    ("rate", "rate.cache_clear()"),
    ("_prices", "_prices.pop(item, None)"),
    ("_prices", "_prices.pop(\n    (item.lower(), flag),\n    None,\n)"),
    ("_prices", "key = f'{item}!'\n_prices.pop(key, None)"),
    ("_prices", "[_prices.pop(letter, None) for letter in item]"),
    ("_prices", "match item.split():\n    case [word]: _prices.pop(word, None)"),
    ("_prices", "try:\n    del _prices[item]\nexcept KeyError:\n    pass"),
    ("_prices", "if item in _prices:\n    del _prices[item]"),
    ("_prices", "if flag:\n    _prices.pop(item, None)\nelse:\n    _prices[item] = 1"),
    ("_prices", "forget(item)"),
    ("_prices", "self._drop(key=item)"),
    ("_rows", "_rows.pop(item, None)"),
    ("_blocked", "_blocked.discard(item)"),
    ("_blocked", "with contextlib.suppress(KeyError):\n    _blocked.remove(item)"),
    ("_blocked", "unblock(item)"),
]
ALLOWED = [
    "rate(item)",
    "if rate.cache_info().currsize:\n    rate.cache_clear()\nrate(item)",
    "if _prices:\n    _prices.clear()\n_prices[item] = 1",
    "if _prices:\n    _prices.popitem()\n_prices[item] = 1",
    "if _prices:\n    del _prices[next(iter(_prices))]\n_prices[item] = 1",
    "for key in list(_prices)[: len(item)]:\n    del _prices[key]\n_prices[item] = 1",
    "_recent.append(item)\n_prices[item] = 1\nevict(_recent.popleft())",
    "_prices[item] = _prices.pop(item, 1)",
    "_blocked.add(item)\n_blocked.discard(item)",
    "_recent.append(item)\n_recent.remove(item)",
    "_prices = {item: 1}\n_prices.pop(item)",
    "if not flag:\n    _prices.pop(item, None)",
    "self.price_cache.pop(item, None)",
    "print(item, file=self.trace)\nlist(self.trace)",
]


def program(tmp_path, body):
    path = tmp_path / "app.py"
    path.write_text(PROGRAM.format(body=indent(body, 8 * " ")))
    variables = {"__name__": "app"}
    exec(compile(path.read_text(), path, "exec"), variables)
    return variables["App"]


@pytest.mark.slow
@pytest.mark.parametrize(("variable", "body"), REFUSED)
def test_a_command_fails_each_time_on_a_leader_and_in_a_sandbox(tmp_path, variable, body):
    app = program(tmp_path, body)
    replicas, sandbox = Replicas(app()), Sandbox(app())
    error = rf"TypeError: a command cannot .* {variable}\b.* table.*`cache`"
    for _ in range(2):
        assert re.match(error, replicas.call(app.run, "tea") or "")
        with pytest.raises(replog.CommandFailed, match=error):
            sandbox.call(app.run, "tea")
    assert replicas.ask(0, app.look, "tea") == sandbox.call(app.look, "tea") == 0


@pytest.mark.slow
@pytest.mark.parametrize("body", ALLOWED)
def test_a_memo_keeps_working(tmp_path, body):
    app = program(tmp_path, body)
    replicas = Replicas(app())
    assert [replicas.call(app.run, item) for item in "aaba"] == [None] * 4


@pytest.mark.parametrize("body", ["next(self.numbers)", "forget(item)"])
def test_the_rule_begins_with_its_cluster_version(tmp_path, body):
    app = program(tmp_path, body)
    sandbox = unfinalized(app(), PROCESS_VARIABLES - 1)
    sandbox.call(app.run, "tea")
    finalize(sandbox, PROCESS_VARIABLES)
    with pytest.raises(replog.CommandFailed):
        sandbox.call(app.run, "tea")


_seen = {}


class Plain(replog.StateMachine):
    def __init__(self):
        self.ids = itertools.count()

    def apply(self, state, command):
        verb, key = command.payload.split()
        if verb == b"number":
            next(self.ids)
        elif verb == b"forget":
            _seen.pop(key, None)
        return b""

    def query(self, view, request):
        return b""


def test_only_the_guilty_commands_of_a_plain_state_machine_fail():
    replicas = Replicas(Plain())
    assert "Plain.ids" in replicas.submit(b"number a")
    assert "_seen (apply, line" in replicas.submit(b"forget a")
    assert replicas.submit(b"other a") == b""


def test_a_timer_fails_too():
    class Later(replog.Service):
        @replog.command
        def plan(self, key: str) -> None:
            self.after(timedelta(1), self._expire, key)

        @replog.command
        def _expire(self, key: str) -> None:
            _seen.pop(key, None)

    sandbox = Sandbox(Later())
    sandbox.call(Later.plan, "a")
    sandbox.advance(timedelta(1))
    assert ["_seen" in timer.error for timer in sandbox.parked_timers] == [True]


def test_an_iterator_is_watched_in_a_module_that_invalidates_nothing():
    source = "class App(Service):\n ids = count()\n @command\n def new(self) -> int: return next(self.ids)"
    variables = {"__name__": "app", "Service": replog.Service, "command": replog.command, "count": itertools.count}
    exec(source, variables)
    app = variables["App"]
    assert "App.ids" in str(Replicas(app()).call(app.new))


def test_an_ordinary_program_runs_without_a_guard(tmp_path):
    path = tmp_path / "ordinary.py"
    path.write_text("import replog\nmemo = {}\nclass App(replog.Service):\n def f(self, a): memo.pop(next(iter(memo)))")
    for machine in (runpy.run_path(str(path))["App"](), Shop()):
        apply = machine.apply
        assert AttributeGuard(machine).around(apply) is apply
