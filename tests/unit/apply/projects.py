"""Write small projects to disk, and fingerprint their state machine in this process or in a new one."""

from __future__ import annotations

import compileall
import importlib
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from py_compile import PycInvalidationMode
from typing import Any, NamedTuple

import pytest

from replog.apply.deploys.code_fingerprint import fingerprint_doubt, fingerprint_of
from replog.apply.deploys.loaded_code.change_times import IMPORT_TIMES

Files = Mapping[str, str | bytes | None]
Layout = Callable[[Path], Path]
MACHINE = """
import replog
class Bank(replog.StateMachine):
    def apply(self, state, command): return b''
    def query(self, state, query): return b''
"""
REPORT = """
import json
from replog.apply.deploys.code_fingerprint import fingerprint_doubt, fingerprint_of
print(json.dumps([fingerprint_of(Bank, "1.0"), fingerprint_doubt(Bank)]), flush=True)
"""


class Finding(NamedTuple):
    fingerprint: str
    doubt: str


def write(root: Path, files: Files) -> Path:
    """Write the files below ``root``, except those whose content is None."""
    for name, content in files.items():
        if content is not None:
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return root


def rewrite(path: Path, text: str) -> None:
    """Replace a file with one that has the same modification time, as ``rsync -t`` or a reproducible build does."""
    before, staged = path.stat(), path.with_name("staged")
    staged.write_text(text)
    os.utime(staged, ns=(before.st_atime_ns, before.st_mtime_ns))
    staged.replace(path)


def distribution(name: str, version: str, files: Files, *, requires: str = "", **metadata: str) -> Files:
    """Return the files of an installed distribution."""
    about = {"METADATA": f"Name: {name}\n{requires}", "RECORD": "".join(f"{file},,\n" for file in files), **metadata}
    installed = {**files, **{f"{name}-{version}.dist-info/{file}": text for file, text in about.items()}}
    return {f"site-packages/{file}": content for file, content in installed.items()}


def zipped(root: Path) -> Path:
    return Path(shutil.make_archive(str(root), "zip", root))


def compiled(root: Path, *, is_reproducible: bool = False) -> Path:
    """Replace the source with bytecode. A reproducible build records neither paths nor times in it."""
    mode = PycInvalidationMode.UNCHECKED_HASH if is_reproducible else PycInvalidationMode.TIMESTAMP
    compileall.compile_dir(root, quiet=1, legacy=True, ddir="" if is_reproducible else None, invalidation_mode=mode)
    for source in list(root.rglob("*.py")):
        source.unlink()
    return root


@contextmanager
def imported(*path: Path, module: str = "bank") -> Iterator[Any]:
    """Import a module from ``path``, and forget everything from there afterwards."""
    before = set(sys.modules)
    time.sleep(0.015)  # file times cannot tell the order of events within one tick
    IMPORT_TIMES.note()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "dont_write_bytecode", True)
        for directory in reversed(path):
            patch.syspath_prepend(directory)
        try:
            yield importlib.import_module(module)
        finally:
            homes = [str(directory) for directory in path]
            new = {name: repr(vars(sys.modules[name]).get("__spec__")) for name in sys.modules.keys() - before}
            for name, spec in new.items():
                if spec == "None" or any(home in spec for home in homes):
                    del sys.modules[name]


def examine(machine: type) -> Finding:
    finding = Finding(fingerprint_of(machine, "1.0"), fingerprint_doubt(machine))
    assert finding.fingerprint.startswith("unsure-") == bool(finding.doubt)
    assert len(finding.doubt) < 300
    return finding


def run(directory: Path, *arguments: str, **environment: str) -> list[Finding]:
    """Run Python in ``directory``, and return what it reports with ``REPORT``."""
    inherited = {"PYTHONPATH": str(Path(__file__).parents[3]), "PYTHONDONTWRITEBYTECODE": "1"}
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=directory,
        env={**os.environ, **inherited, **environment},
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    return [Finding(*json.loads(line)) for line in done.stdout.splitlines()]
