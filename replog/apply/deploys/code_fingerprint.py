"""The code fingerprint: a short hash of everything that decides what a state machine computes.

Two nodes with the same fingerprint are assumed to compute the same results. The hash covers the name of the machine's
class, the Python version, replog's release, and the files and distributions that ``loaded_code.survey`` finds. Paths
and times are left out, so equal code has one fingerprint on every host.

The hash is taken from files, but a process runs what it has loaded. If the two may differ, or if the machine loads code
that its source does not name, replog has a *doubt*. The fingerprint is then unique to the process, so the cluster
guards its replies.
"""

from __future__ import annotations

import functools
import hashlib
import inspect
import os
import platform
import re
import sys
from contextlib import closing
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from replog.process.operating_system import register_at_fork

from .loaded_code.files import FileReader, shown_path
from .loaded_code.freshness import doubts_about, functions_of, is_orphan
from .loaded_code.late_imports import LateImports
from .loaded_code.survey import Survey

UNSURE_PREFIX: Final = "unsure-"
FINGERPRINT_CHARACTERS_MAX: Final = 80
"""Enough for a container image digest with its ``sha256:`` prefix."""


class _Finding(NamedTuple):
    digest: str = ""
    doubt: str = ""
    late_imports: LateImports | None = None


_findings: Final[dict[tuple[object, ...], _Finding]] = {}
"""The finding for each set of modules. A process keeps running the code that it imported, even if the files change."""
_late_imports: Final[WeakKeyDictionary[type, LateImports | None]] = WeakKeyDictionary()


def check_fingerprint(text: str) -> None:
    """Raise ``ValueError`` unless ``text`` can be used as a fingerprint."""
    if not re.fullmatch(rf"[!-~]{{1,{FINGERPRINT_CHARACTERS_MAX}}}", text):
        raise ValueError(
            f"code_fingerprint must have 1 to {FINGERPRINT_CHARACTERS_MAX} ASCII characters and no spaces, not "
            f"{text!r:.100}; use a commit hash or an image digest"
        )


def fingerprint_of(machine: type, release: str) -> str:
    """Return the fingerprint of a state machine class under this Python and the given release of replog.

    If there is a ``fingerprint_doubt``, no other process has this fingerprint, so the cluster guards its replies.
    """
    finding = _examine(machine)
    _late_imports[machine] = finding.late_imports
    if finding.doubt:
        return _unique_fingerprint()
    runtime = (sys.implementation.name, platform.python_version(), release)
    return _hash((runtime, machine.__module__, machine.__qualname__, finding.digest))[:12]


def fingerprint_doubt(machine: type) -> str:
    """Return why replog cannot tell which code ``machine`` runs, and how to end that. Empty if replog is sure."""
    return _examine(machine).doubt


def late_imports_of(machine: type) -> LateImports | None:
    """Return the check that keeps the last ``fingerprint_of(machine)`` true. None if there was none, or a doubt."""
    return _late_imports.get(machine)


@functools.cache
def _unique_fingerprint() -> str:
    return f"{UNSURE_PREFIX}{os.urandom(6).hex()}"


register_at_fork(after_in_child=_unique_fingerprint.cache_clear)


def _examine(machine: type) -> _Finding:
    """Examine the modules that define the class, its bases, and their methods and attributes."""
    classes = (*machine.__mro__, *inspect.getmro(type(machine)))
    names = [base.__module__ for base in classes]
    for base in classes:
        homes = [(method.__globals__.get("__name__", ""), method) for method in functions_of([base])]
        if base.__module__ not in sys.modules or any(is_orphan(one) for home, one in homes if home == base.__module__):
            return _Finding(doubt=f"the class {base.__name__:.80} is in no imported module; set code_fingerprint")
        names += [*(home for home, _ in homes), *(type(member).__module__ for member in vars(base).values())]
    names = [name for name in dict.fromkeys(names) if name in sys.modules]
    modules = tuple(sys.modules[name] for name in names)
    try:
        finding = _findings.get(modules) or _findings.setdefault(modules, _examine_modules(names))
        if finding.late_imports and (path := finding.late_imports.changed_import()):
            return _Finding(doubt=f"{shown_path(path)} was imported after it changed; restart the process")
    except Exception as error:  # such as an I/O error, or an error in an import hook
        doubt = f"the code cannot be read ({error!r:.200}); restart the process or set code_fingerprint"
        finding = _findings[modules] = _Finding(doubt=doubt)
    return finding


def _examine_modules(names: list[str]) -> _Finding:
    with closing(FileReader()) as reader:
        survey = Survey(names, reader)
        if survey.unknown:
            module, function = min(survey.unknown.items())
            return _Finding(
                doubt=f"{module:.100} loads code through {function}; use plain imports or set code_fingerprint"
            )
        late_imports = LateImports(survey)  # first, so that one of the two checks sees another thread's import
        if doubt := next(doubts_about(survey, reader), ""):
            return _Finding(doubt=doubt)
    files = [(file.module, file.is_package, file.digest) for file in survey.all_files() if file.digest]
    return _Finding(_hash((sorted(files), sorted(survey.versions))), late_imports=late_imports)


def _hash(value: object) -> str:
    return hashlib.blake2b(ascii(value).encode()).hexdigest()
