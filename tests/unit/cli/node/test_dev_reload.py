"""The parts of ``replog dev --reload`` and of its nodes' checks that need no process."""

import os
import py_compile
import sys
from pathlib import Path

import pytest
import trio
import trio.testing

from replog import Command, State, StateMachine, StateView
from replog.cli.node.dev_import import ImportResult, _load, try_import
from replog.cli.node.dev_node import watch_commands
from replog.cli.node.dev_reload import Reloader, SourceFiles
from replog.local_cluster.workdir import set_aside
from tests.system.determinism.test_detector import Unwatched, python_depth


def test_a_replaced_or_deleted_file_is_a_change_and_its_neighbours_are_not(tmp_path: Path) -> None:
    app, sources = tmp_path / "app.py", SourceFiles()
    app.write_text("A = 1")
    sources.watch([str(app)], is_complete=True)
    for name in ("test_app.py", ".app.py.swp", "n1.log", "new"):
        (tmp_path / name).write_text("A = 2")
    assert sources.take_changes() == []
    (tmp_path / "new").replace(app)
    assert (sources.take_changes(), sources.take_changes()) == ([str(app)], [])
    app.unlink()
    assert sources.take_changes() == [str(app)]


def test_an_edit_that_keeps_size_and_time_leaves_no_stale_bytecode(tmp_path: Path) -> None:
    app, new, sources = tmp_path / "app.py", tmp_path / "new", SourceFiles()
    app.write_text("A = 1")
    bytecode = Path(py_compile.compile(str(app)))
    sources.watch([str(app)], is_complete=True)
    new.write_text("A = 2")
    os.utime(new, ns=(0, app.stat().st_mtime_ns))
    new.replace(app)
    assert (sources.take_changes(), bytecode.exists()) == ([str(app)], False)


def test_after_a_failed_import_a_new_module_is_a_change(tmp_path: Path) -> None:
    sources = SourceFiles()
    sources.watch([str(tmp_path / "app.py")], is_complete=True)
    sources.watch([], is_complete=False)
    (tmp_path / "missing.py").touch()
    assert sources.take_changes() == [str(tmp_path / "missing.py")]


@pytest.mark.slow
@pytest.mark.parametrize("existing", ["", "tax_rules/eu"])
@pytest.mark.parametrize("statement", ["import tax_rules.eu.vat", "from tax_rules.eu import vat"])
def test_a_missing_module_is_a_change_in_whichever_folder_it_appears(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, statement: str, existing: str
) -> None:
    (tmp_path / "taxed_app.py").write_text(statement)
    (tmp_path / existing).mkdir(parents=True, exist_ok=True)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    result, sources = _load("taxed_app:App"), SourceFiles()
    for name in ("tax_rules", "tax_rules.eu"):
        sys.modules.pop(name, None)
    sources.watch([], is_complete=False, missing=result.missing)
    assert sources.take_changes() == []
    (tmp_path / "tax_rules/eu").mkdir(parents=True, exist_ok=True)
    (tmp_path / "tax_rules/eu/vat.py").touch()
    assert sources.take_changes()


@pytest.mark.slow
async def test_a_module_that_only_a_command_imports_is_watched_and_not_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    watched = {
        "billing/__init__.py": "",
        "billing/app.py": (
            "from replog import Service\n"
            "lazy import late\n"
            "class App(Service):\n"
            "    def _price(self):\n"
            "        import json, absent.module\n"
            "        from .rules.eu import vat\n"
        ),
        "billing/rules/eu/__init__.py": "raise SystemExit",
        "billing/rules/eu/vat.py": "from ..rates import RATE",
        "billing/rules/rates.py": "import billing.app; import broken",
        "broken.py": "def (",
        "late.py": "",
    }
    for name, source in (watched | {"billing/unused.py": "", "test_billing.py": ""}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(source)
    monkeypatch.chdir(tmp_path)
    result = await try_import("billing.app:App")
    assert (result.problem, result.files) == ("", sorted(str(tmp_path / name) for name in watched))


def test_emptying_keeps_the_old_data_and_touches_no_other_file(tmp_path: Path) -> None:
    (tmp_path / "notes.txt").touch()
    for number in (1, 2):
        (tmp_path / "n1").mkdir()
        (tmp_path / "n1.toml").touch()
        assert set_aside(tmp_path) == tmp_path / f"previous-{number}"
        assert sorted(os.listdir(tmp_path / f"previous-{number}")) == ["n1", "n1.toml"]
    assert (tmp_path / "notes.txt").exists()


def test_the_key_empties_the_data_once_and_later_edits_keep_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    app, data, found = tmp_path / "app.py", tmp_path / "n1", list[bool]()

    async def try_import(_: str) -> ImportResult:
        await trio.lowlevel.checkpoint()
        return ImportResult([str(app)])

    async def main() -> None:
        async def run_cluster() -> None:
            found.append(data.exists())
            data.mkdir(exist_ok=True)
            (reloader.request_empty_data, app.touch, scope.cancel)[len(found) - 1]()
            await trio.sleep_forever()

        reloader = Reloader("app:App", tmp_path, print)
        with trio.fail_after(60), trio.CancelScope() as scope:
            await reloader.run(run_cluster)

    monkeypatch.setattr("replog.cli.node.dev_reload.try_import", try_import)
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert found == [False, False, True]


class Deep(StateMachine):
    def apply(self, state: State, command: Command) -> bytes:
        return b"%d" % python_depth()

    def query(self, view: StateView, request: bytes) -> bytes:
        return b""


def test_a_command_has_the_same_stack_as_on_any_other_node() -> None:
    watch_commands(watched := Deep())
    assert Unwatched(watched).submit(b"").reply == Unwatched(Deep()).submit(b"").reply
