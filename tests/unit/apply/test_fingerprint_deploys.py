"""When files change under a process, its fingerprint is that of the code that it runs, or it is in doubt."""

from __future__ import annotations

import importlib
import os
import py_compile
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from py_compile import PycInvalidationMode

import pytest

from replog.apply.applier import Applier
from replog.apply.loader import load_state_machine
from replog.errors import Lacking

from .harness import Run
from .projects import MACHINE, Files, distribution, examine, imported, rewrite, write

OLD, NEW = "RATE = 10\n", "RATE = 20\n"


def releases(root: Path) -> Path:
    """Write an old and a new release with equal modification times. The link ``current`` leads to the old one."""
    for name, rate in {"old": OLD, "new": NEW}.items():
        write(root / name, {"bank.py": "import taxes" + MACHINE, "taxes.py": rate})
        os.utime(root / name / "taxes.py", (1e9, 1e9))
    (root / "current").symlink_to("old")
    return root


@pytest.mark.slow
@pytest.mark.parametrize("name", ["bank/fees.py", "site-packages/taxes/rates.py"])
@pytest.mark.parametrize("is_removed", [False, True])
def test_a_loaded_file_that_changed_is_named(tmp_path: Path, name: str, is_removed: bool) -> None:
    library = distribution("taxes", "1.0", {"taxes/__init__.py": "from . import rates", "taxes/rates.py": OLD})
    write(tmp_path, {"bank/__init__.py": "import taxes" + MACHINE, "bank/fees.py": OLD, **library})
    with imported(tmp_path, tmp_path / "site-packages") as bank:
        importlib.import_module("bank.fees")
        (tmp_path / name).unlink() if is_removed else rewrite(tmp_path / name, NEW)
        assert name in examine(bank.Bank).doubt


@pytest.mark.slow
def test_a_replaced_archive_is_a_doubt(tmp_path: Path) -> None:
    releases(tmp_path)
    old, new = (shutil.make_archive(str(tmp_path / name), "zip", tmp_path / name) for name in ("old", "new"))
    with imported(Path(old)) as bank:
        os.replace(new, old)
        assert "old.zip" in examine(bank.Bank).doubt


@pytest.mark.slow
@pytest.mark.parametrize("mode", PycInvalidationMode)
@pytest.mark.parametrize("statement", ["import taxes.rates", "def later(): import taxes.rates"])
def test_stale_bytecode_is_a_doubt(tmp_path: Path, mode: PycInvalidationMode, statement: str) -> None:
    def doubt() -> str:
        with imported(tmp_path) as bank:
            return examine(bank.Bank).doubt

    write(tmp_path, {"bank.py": statement + MACHINE, "taxes/rates.py": OLD})
    py_compile.compile(str(tmp_path / "taxes/rates.py"), invalidation_mode=mode)
    assert not doubt()
    rewrite(tmp_path / "taxes/rates.py", NEW)
    assert ("__pycache__" in doubt()) == (mode is not PycInvalidationMode.CHECKED_HASH)


@pytest.mark.slow
def test_a_reload_of_changed_code_is_a_doubt(tmp_path: Path) -> None:
    with imported(releases(tmp_path) / "old") as bank:
        assert not examine(bank.Bank).doubt
        rewrite(tmp_path / "old/taxes.py", NEW)
        assert importlib.reload(bank.taxes).RATE == 20
        assert examine(bank.Bank).doubt


@pytest.mark.slow
def test_a_function_from_an_earlier_import_is_a_doubt(tmp_path: Path) -> None:
    write(tmp_path, {"bank.py": "from taxes import rate" + MACHINE, "taxes.py": "def rate(): return 10"})
    with imported(tmp_path) as bank:
        rewrite(tmp_path / "taxes.py", "def rate(): return 20")
        del sys.modules["taxes"]
        assert "bank.py differs from the code in memory" in examine(bank.Bank).doubt


@pytest.mark.slow
def test_a_module_from_outside_its_package_is_a_doubt(tmp_path: Path) -> None:
    extend = f"__path__.append({str(tmp_path / 'plugins')!r})\nfrom . import extra"
    write(tmp_path, {"bank/__init__.py": "from . import rules" + MACHINE, "bank/rules/__init__.py": extend})
    write(tmp_path, {"plugins/extra.py": ""})
    with imported(tmp_path) as bank:
        assert "extra.py" in examine(bank.Bank).doubt


@pytest.mark.slow
def test_a_machine_that_is_loaded_by_name_may_be_newer_than_the_process(tmp_path: Path) -> None:
    with imported(write(tmp_path, {"empty.py": ""}), module="empty"):
        write(tmp_path, {"bank.py": MACHINE})
        importlib.invalidate_caches()
        time.sleep(0.015)  # file times cannot tell the order of events within one tick
        assert not examine(type(load_state_machine("bank:Bank"))).doubt


VENDOR = "def load():\n    from . import rates\n    return rates"
LIBRARY = distribution("vendor", "1.0", {"vendor/__init__.py": VENDOR, "vendor/rates.py": OLD})
FILES = {"taxes/__init__.py": "", "taxes/rates.py": OLD, "taxes/web.py": "", **LIBRARY}


@contextmanager
def serving(root: Path, statement: str) -> Iterator[Run]:
    """Run a sure machine whose commands execute ``statement`` and reply with ``rates.RATE``."""
    apply = f"\n    def apply(self, state, command):\n        {statement}\n        return b'%d' % rates.RATE"
    with imported(write(root, {**FILES, "bank.py": MACHINE + apply}), root / "site-packages") as bank:
        assert not examine(bank.Bank).doubt
        node = Run(bank.Bank().apply)
        node.applier = Applier(bank.Bank(), node.store)
        yield node


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "changes"),
    [
        ("from taxes import rates", {"taxes/rates.py": NEW}),
        ("from taxes import rates", {"taxes/rates.py": "half written ("}),
        ("from taxes import rates", {"taxes/rates.py": None}),
        ("from taxes import rates", {"taxes/rates/__init__.py": NEW}),
        ("import vendor; rates = vendor.load()", {"site-packages/vendor/rates.py": NEW}),
        ("import rates", {"rates.py": NEW}),
        ("from taxes import new as rates", {"taxes/new.py": NEW}),
        ("rates = __import__(f'taxes.{command.payload.decode()}').new", {"taxes/new.py": NEW}),
    ],
    ids=["edit", "broken", "removal", "package", "library", "new module", "new submodule", "computed name"],
)
def test_a_lazy_import_after_a_deploy_stops_the_node(tmp_path: Path, statement: str, changes: Files) -> None:
    with serving(tmp_path, statement) as node:
        for name in changes:
            (tmp_path / name).unlink(missing_ok=True)
        write(tmp_path, changes)
        importlib.invalidate_caches()
        with pytest.raises(Lacking, match="changed after this node started"):
            node(b"new")


@pytest.mark.slow
@pytest.mark.parametrize("package", ["taxes", "vendor"])
def test_a_lazy_import_of_the_same_code_goes_on(tmp_path: Path, package: str) -> None:
    with serving(tmp_path, f"from {package} import rates") as node:
        write(tmp_path, {**FILES, "taxes/web.py": NEW})
        importlib.import_module("taxes.web")  # only the host program uses it
        assert node(b"command") == [b"10"]


def test_a_deploy_after_the_fingerprint_leaves_it_unchanged(tmp_path: Path) -> None:
    with imported(releases(tmp_path) / "old") as bank:
        before = examine(bank.Bank)
        rewrite(tmp_path / "old/taxes.py", NEW)
        assert examine(bank.Bank) == before
        assert not before.doubt
