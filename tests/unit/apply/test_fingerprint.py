"""The code fingerprint changes with everything that it covers, and with nothing else."""

from __future__ import annotations

import importlib
import platform
import sys
from collections.abc import Callable, Mapping
from itertools import count
from pathlib import Path

import pytest

from replog.apply.code_fingerprint import check_fingerprint, fingerprint_doubt, fingerprint_of
from replog.state_machine import StateMachine

FILES = {
    "bank/__init__.py": "",
    "bank/machine.py": "import replog, fees as f\nfrom vendor.rates import *\nclass Bank(replog.StateMachine): ...\n",
    "bank/rules/limits.py": "LIMIT = 1\ndef later():\n    import lazy\n",
    "bank/notes.txt": "data",
    "fees.py": "import rounding\n",
    "rounding.py": "DIGITS = 2\n",
    "lazy.py": "",
    "unused.py": "",
    "site-packages/vendor/__init__.py": "",
    "site-packages/vendor/rates.py": "RATE = 1\n",
    "site-packages/Vendor_Kit-1.0.dist-info/RECORD": "vendor/__init__.py,,\n",
}
Fingerprint = Callable[[Mapping[str, str | None]], str]


@pytest.fixture
def fingerprint(tmp_path: Path) -> Fingerprint:
    """Return a function that installs ``FILES`` with some changes in a new directory, and fingerprints the machine."""
    numbers = count()

    def compute(changes: Mapping[str, str | None]) -> str:
        root = tmp_path / str(next(numbers))
        for name, text in {**FILES, **changes}.items():
            if text is not None:
                (root / name).parent.mkdir(parents=True, exist_ok=True)
                (root / name).write_text(text)
        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(root)
            patch.syspath_prepend(root / "site-packages")
            try:
                return fingerprint_of(importlib.import_module("bank.machine").Bank, "1.0")
            finally:
                for module in [name for name in sys.modules if name.startswith(("bank", "fees", "rounding", "vendor"))]:
                    del sys.modules[module]

    return compute


@pytest.mark.parametrize(
    "changes",
    [
        {"bank/rules/limits.py": "LIMIT = 2\ndef later():\n    import lazy\n"},
        {"bank/new.py": ""},
        {"rounding.py": "DIGITS = 3\n"},
        {"lazy.py": "changed = True\n"},
        {
            "site-packages/Vendor_Kit-1.0.dist-info/RECORD": None,
            "site-packages/Vendor_Kit-1.1.dist-info/RECORD": "vendor/__init__.py,,\n",
        },
    ],
    ids=["own package", "new file", "indirect import", "lazy import", "distribution"],
)
def test_a_code_change_changes_the_fingerprint(fingerprint: Fingerprint, changes: Mapping[str, str | None]) -> None:
    assert fingerprint(changes) != fingerprint({})


def test_the_fingerprint_ignores_location_data_files_and_unrelated_modules(fingerprint: Fingerprint) -> None:
    others = {"bank/notes.txt": "other", "unused.py": "x = 1", "bank/__pycache__/x.cpython-311.pyc": "stale"}
    assert fingerprint(others) == fingerprint({})


def test_the_python_version_and_the_release_change_the_fingerprint(monkeypatch: pytest.MonkeyPatch) -> None:
    compute = fingerprint_of
    before = compute(StateMachine, "1.0")
    assert compute(StateMachine, "1.1") != before
    monkeypatch.setattr(platform, "python_version", lambda: "3.99.0")
    assert compute(type("StateMachine", (StateMachine,), {"__module__": StateMachine.__module__}), "1.0") != before


def test_a_class_without_a_file_is_in_doubt() -> None:
    typed = type("Typed", (StateMachine,), {"__module__": "no_such_module"})
    assert "code_fingerprint" in fingerprint_doubt(typed)
    assert fingerprint_of(typed, "1.0").startswith("unsure-")
    assert not fingerprint_doubt(StateMachine)


@pytest.mark.parametrize("text", ["", "two words", "x" * 81, "caf\xe9", "line\n"])
def test_a_supplied_fingerprint_must_be_short_and_printable(text: str) -> None:
    check_fingerprint("sha256:" + "0" * 64)
    with pytest.raises(ValueError, match="code_fingerprint"):
        check_fingerprint(text)
