"""A state machine that cannot be loaded gives a configuration error with the line, not an internal error."""

from pathlib import Path

import pytest

from replog.apply.applier import Applier
from replog.config import load_state_machine
from replog.errors import ConfigError
from replog.sim import load_workload
from replog.storage.state.memory_store import MemoryStateStore

from .harness import Machine

BODY = """
import replog

class Machine(replog.StateMachine):
    def __init__(self{arguments}):
        {begin}

    def apply(self, state, command):
        return b""

    def query(self, view, request):
        return b""
"""


def written(folder: Path, name: str, text: str, monkeypatch: pytest.MonkeyPatch) -> str:
    (folder / f"{name}.py").write_text(text)
    monkeypatch.syspath_prepend(str(folder))
    return f"{name}:Machine"


@pytest.mark.parametrize(
    ("name", "text", "said"),
    [
        ("raises_at_import", "1 / 0", r"can't be loaded: ZeroDivisionError: division by zero \(.*raises_at_import.py"),
        ("exits_at_import", "raise SystemExit(7)", r"can't be loaded: SystemExit: 7 \(.*line 1\)"),
        ("is_no_python", "\ndef broken(:", r"can't be loaded: syntax error in .*is_no_python.py, line 2: "),
        ("lacks_a_package", "import surely_not_here", "No module named 'surely_not_here'; is its package installed"),
        ("lacks_the_class", "", r"lacks_the_class.py has no Machine"),
        ("has_a_function", "def Machine(): ...", "Machine is not a subclass of replog.StateMachine"),
        (
            "wants_arguments",
            BODY.format(arguments=", size", begin="pass"),
            "can't be instantiated without arguments: TypeError",
        ),
        ("raises_when_made", BODY.format(arguments="", begin="{}['x']"), r"KeyError: 'x' \(.*line 6\)"),
    ],
)
def test_a_load_error_names_the_problem_and_its_location(
    name: str, text: str, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``serve``, ``dev``, ``config check`` and ``sim`` all use these loaders, so they report the same errors."""
    machine = written(tmp_path, name, text, monkeypatch)
    for load in (load_state_machine, load_workload):
        with pytest.raises(ConfigError, match=said):
            load(machine)


def test_a_failing_sim_workload_raises_a_config_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """``sim_workload`` is user code too, so its exception becomes a ``ConfigError``."""
    text = BODY.format(arguments="", begin="pass") + "\ndef sim_workload():\n    raise ValueError('no seeds')\n"
    machine = written(tmp_path, "has_a_bad_workload", text, monkeypatch)
    with pytest.raises(ConfigError, match=r"sim_workload\(\) of has_a_bad_workload fails: ValueError: no seeds"):
        load_workload(machine)


@pytest.mark.parametrize("text", ["shop_sm.Shop", "shop_sm:", ":Shop"])
def test_a_name_not_of_the_form_module_colon_class_is_rejected(text: str) -> None:
    """A name that is not of the form ``module:Class`` is rejected before any import."""
    with pytest.raises(ConfigError, match="is not module:Class"):
        load_state_machine(text)


@pytest.mark.parametrize("found", ["one sentence", None])
def test_violations_must_return_an_iterable_of_strings(found: object) -> None:
    """``violations`` must return an iterable of strings. A bare string would count as one violation per character."""
    machine = Machine(lambda _state, _command: b"")
    machine.violations = lambda _view: found
    with pytest.raises(TypeError, match="iterable of strings"):
        Applier(machine, MemoryStateStore()).violations()
