"""The code fingerprint: a short hash of everything that decides what a state machine computes.

Two nodes with the same fingerprint are assumed to compute the same results. The hash covers:

- the source of the top-level packages or modules that define the machine's class and its base classes;
- the source of every other package or module that this source imports, unless a distribution installed it;
- the name and version of each installed distribution that this source imports;
- the Python version and replog's release.

It does not cover configuration, environment variables, data files, modules that are imported by a computed name, or the
dependencies of a distribution. File paths and times are left out, so equal code has one fingerprint on every host.
"""

from __future__ import annotations

import functools
import hashlib
import importlib.util
import os
import platform
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

FINGERPRINT_CHARACTERS_MAX: Final = 80
"""Enough for a container image digest with its ``sha256:`` prefix."""

_CODE_SUFFIXES: Final = (".py", ".pyc", ".so", ".pyd")
_IMPORT: Final = re.compile(rb"^[ \t]*(?:from[ \t]+(\w+)[\w.]*[ \t]+import\b|import[ \t]+([\w., \t]+))", re.MULTILINE)
_INSTALL_DIRECTORIES: Final = ("site-packages", "dist-packages")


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
    return _unique_fingerprint(os.getpid()) if fingerprint_doubt(machine) else _hash(machine, release)


def fingerprint_doubt(machine: type) -> str:
    """Return why replog cannot tell which code ``machine`` runs, and how to end that. Empty if replog is sure."""
    if not _locations(machine.__module__.partition(".")[0]):
        return f"the class {machine.__name__:.100} has no file; define it in a module or set code_fingerprint"
    return ""


@functools.cache
def _unique_fingerprint(_process_id: int) -> str:
    return f"unsure-{os.urandom(6).hex()}"


@functools.lru_cache(maxsize=64)
def _hash(machine: type, release: str) -> str:
    """Hash the code. The result is cached, because a process keeps running what it imported if the files change."""
    hashed = hashlib.blake2b(digest_size=6)
    for label, content in sorted(_ingredients(machine, release)):
        hashed.update(b"%d %d %s%s" % (len(label), len(content), label, content))
    return hashed.hexdigest()


def _ingredients(machine: type, release: str) -> Iterator[tuple[bytes, bytes]]:
    """Yield a label and a content for everything that the fingerprint covers."""
    yield b"runtime", f"{sys.implementation.name} {platform.python_version()} {release}".encode()
    yield b"class", f"{machine.__module__}:{machine.__qualname__}".encode(errors="replace")
    own = {base.__module__.partition(".")[0] for base in machine.__mro__}
    waiting, seen = sorted(own), set(own)
    while waiting:
        name = waiting.pop()
        if name == "replog" or (name in sys.stdlib_module_names and name != "__main__"):
            continue
        roots = _locations(name)
        if name not in own and (versions := _installed_versions(name, roots)):
            yield b"distribution " + name.encode(), versions.encode()
            continue
        files = [pair for root in roots for pair in _code_files(root)]
        for relative, path in files:
            content = _read(path)
            yield b"file " + os.fsencode(f"{name}/{relative}"), hashlib.blake2b(content).digest()
            imported = _imported_names(content) - seen if path.suffix == ".py" else set()
            seen |= imported
            waiting += imported


def _locations(name: str) -> list[Path]:
    """Return the directories of a top-level package, or the file of a top-level module. Nothing is imported."""
    module = sys.modules.get(name)
    if module is not None:
        attributes = getattr(module, "__dict__", {})  # a module's own __getattr__ could import anything
        found = attributes.get("__path__") or [attributes.get("__file__")]
    else:
        try:
            spec = importlib.util.find_spec(name)
        except (ImportError, ValueError):
            spec = None
        found = [] if spec is None else spec.submodule_search_locations or [spec.origin]
    return [Path(location) for location in found if isinstance(location, str) and os.path.exists(location)]


def _code_files(root: Path) -> Iterator[tuple[str, Path]]:
    """Yield the relative name and the path of each importable file in a package directory, or of a single module."""
    if not root.is_dir():
        yield "", root
    for directory, subdirectories, names in os.walk(root):
        subdirectories[:] = [name for name in subdirectories if name.isidentifier() and name != "__pycache__"]
        for name in names:
            if name.endswith(_CODE_SUFFIXES) and not name.startswith("."):
                path = Path(directory, name)
                yield path.relative_to(root).as_posix(), path


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except (FileNotFoundError, PermissionError):
        return b""  # this process cannot import the file either


def _imported_names(source: bytes) -> set[str]:
    """Return the top-level names in the absolute imports of ``source``. A pattern is far faster than the parser."""
    names: set[bytes] = set()
    for package, listed in _IMPORT.findall(source):
        names.update([package] if package else (part.split()[0] for part in listed.split(b",") if part.strip()))
    return {top for name in names if (top := name.decode().partition(".")[0]).isidentifier()}


def _installed_versions(name: str, roots: list[Path]) -> str:
    """Return the distributions that installed the top-level package ``name``, with versions; empty if none did."""
    found: list[str] = []
    for directory in {root.parent for root in roots if root.parent.name in _INSTALL_DIRECTORIES}:
        records = [entry for entry in os.listdir(directory) if entry.endswith(".dist-info")]
        same_name = [entry for entry in records if entry.lower().startswith(f"{name.lower()}-")]
        installs = re.compile(rb"^%s[/.]" % name.encode(), re.MULTILINE)
        found += same_name or [entry for entry in records if installs.search(_read(directory / entry / "RECORD"))]
    return " ".join(sorted(found)).lower()
