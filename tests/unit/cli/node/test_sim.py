"""``replog sim`` with a user's state machine."""

import re
import sys
from pathlib import Path

import pytest

from tests.unit.cli.conftest import Replog

MACHINE = """
import datetime
import replog

class Counter(replog.StateMachine):
    def apply(self, state, command):
        total = int(state.get(b"total", b"0")) + len(command.payload)
        state.put(b"total", b"%d" % total)
        return b"%d" % total

    def query(self, view, request):
        return view.get(b"total", b"0")

class Broken(Counter):
    def violations(self, view):
        yield "a word of mine"

class Doubling(Counter):
    def apply(self, state, command):
        return super().apply(state, command) * 2

class Reminders(replog.Service):
    @replog.command
    def start(self) -> None:
        self.after(datetime.timedelta(days=400), self.remind)

    @replog.command
    def fail(self) -> None:
        raise ValueError("a caller sees this")

    @replog.command(internal=True)
    def remind(self) -> None:
        raise KeyError("ann")

class Nothing:
    pass
"""


@pytest.fixture(autouse=True)
def _folder_of_my_module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "module_of_mine.py").write_text(MACHINE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))


@pytest.mark.slow
def test_a_state_machine_in_the_working_directory_is_found(replog: Replog) -> None:
    """``replog sim`` imports from the working directory as ``replog dev`` does, which the README relies on."""
    done = replog("sim", "--state-machine", "module_of_mine:Counter", "--seeds", 7, "--steps", 200, "--jobs", 1)
    assert (done.code, done.out.splitlines()[-1]) == (0, "CLEAN: 1 seed, no violation"), done.err


@pytest.mark.slow
def test_a_deploy_from_one_class_to_another_is_simulated(replog: Replog) -> None:
    machines = ("--state-machine", "module_of_mine:Counter", "--deploy", "module_of_mine:Doubling")
    done = replog("sim", *machines, "--seeds", "1:5", "--jobs", 1)
    assert done.code == 0, done.out
    assert "the code changed between module_of_mine:Doubling and the earlier code" in done.out


@pytest.mark.slow
def test_a_distant_timer_that_fails_is_reported(replog):
    command = ("sim", "--state-machine", "module_of_mine:Reminders", "--steps", 200, "--jobs", 1)
    assert replog(*command, "--seeds", "1:3", "--json").fields["timer_failures"] == {"remind": "KeyError: 'ann'"}
    for option in ("--seeds", "--replay"):
        done = replog(*command, option, 1)
        assert done.code == 0
        assert re.search("timer remind failed.*KeyError", done.out)


@pytest.mark.slow
@pytest.mark.parametrize("page", ["README.md", "docs/guide/state-machines.md"])
def test_the_documented_counters_get_valid_commands(replog: Replog, tmp_path: Path, page: str) -> None:
    """The service's workload comes from its annotations, and the plain state machine's from ``sim_workload``."""
    blocks = re.findall(r"^```python\n(.*?)^```", (Path(__file__).parents[4] / page).read_text(), re.M | re.S)
    (tmp_path / "counter_of_the_pages.py").write_text(next(block for block in blocks if "class Counter(" in block))
    done = replog("sim", "--state-machine", "counter_of_the_pages:Counter", "--seeds", 7, "--steps", 500, "--jobs", 1)
    assert (done.code, done.out.splitlines()[-1]) == (0, "CLEAN: 1 seed, no violation"), done.out
    assert re.search(r"; 0 of [1-9][\d,]+ commands raised an exception$", done.out, re.M)


@pytest.mark.parametrize("name", ["module_of_mine:Nothing", "module_of_mine:Missing", "nowhere:Counter", "Counter"])
def test_an_invalid_state_machine_name_is_a_usage_error(replog: Replog, name: str) -> None:
    """An invalid state machine name is a usage error, with the same message as in ``serve`` and ``config check``."""
    done = replog("sim", "--state-machine", name, "--seeds", "0:2", "--jobs", 1)
    assert done.code == 2
    assert done.err.startswith(f"error: state machine {name}") or f"{name!r} is not module:Class" in done.err
