"""Checks that the files of a survey hold the code that this process has loaded.

Python keeps no copy of a module's source, so the checks use three kinds of evidence:

- The file, and the path to it, must be older than the import.
- The cached bytecode, which Python prefers to the source, must be that of the source.
- The functions in memory must be those of the source.

The last two need a compilation, so they cover only the user's reached modules.
"""

from __future__ import annotations

import dis
import importlib.util
import os
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from importlib.machinery import SourceFileLoader, SourcelessFileLoader
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any, Final
from zipimport import zipimporter

from replog.process.first_import import EARLY_MODULES, RUNNING_MODULES

from .change_times import IMPORT_TIMES, ChangeCheck, may_have_moved
from .files import CodeFile, FileReader, code_of, nested_code, shown_path, stamp_of
from .survey import Survey, namespace_of

_PLAIN_LOADERS: Final = (SourceFileLoader, SourcelessFileLoader, zipimporter)
"""The loaders that run a file's code as it is. Others, such as pytest's, rewrite it."""
_RESTART: Final = "restart the process"
_RESTART_OR_SET: Final = f"{_RESTART}, or set code_fingerprint"


def doubts_about(survey: Survey, reader: FileReader) -> Iterator[str]:
    """Yield each reason why the files of ``survey`` may differ from the code that runs, with its remedy."""
    changes = ChangeCheck()
    for name, module in sys.modules.copy().items():
        top = name.partition(".")[0]
        if module is None:
            continue
        if top in survey.packages or (name in survey.reached and survey.is_own(top)):
            yield from _module_doubts(survey, reader, changes, name, module)
    for file in survey.all_files():
        if file.is_own and file.module in survey.reached and file.module not in sys.modules:
            yield from _cache_doubts(file, reader)


def functions_of(members: Iterable[object]) -> Iterator[FunctionType]:
    """Yield the functions among the variables of a module or class, and the methods of the classes among them."""
    waiting = list(members)
    seen = set()
    while waiting:
        member = waiting.pop()
        if id(member) in seen:
            continue
        seen.add(id(member))
        if type(member) is FunctionType:
            if not member.__code__.co_filename.startswith("<"):  # not generated, as by ``dataclass``
                yield member
        elif issubclass(type(member), type):
            waiting += type.__dict__["__dict__"].__get__(member).values()
            continue
        elif type(member) is property:
            waiting.append(member.fget)
        if type(member) in (staticmethod, classmethod):
            waiting.append(getattr(member, "__func__", None))
        elif type(namespace := namespace_of(member)) is dict:
            waiting.append(namespace.get("__wrapped__"))


def is_orphan(function: FunctionType) -> bool:
    """Return whether the module that defined ``function`` is no longer, or never was, the one in ``sys.modules``."""
    home = namespace_of(sys.modules.get(function.__globals__.get("__name__", "")))
    return any(home.get(key) is not function.__globals__.get(key) for key in ("__spec__", "__file__"))


def _module_doubts(
    survey: Survey, reader: FileReader, changes: ChangeCheck, name: str, module: object
) -> Iterator[str]:
    namespace = namespace_of(module)
    path = _path_of(namespace)
    file = next((file for file in survey.files.get(name, ()) if file.path == path), None)
    if file is None:
        yield from _uncovered_doubts(survey, name, namespace, path)
        return

    since_ns = IMPORT_TIMES.absent_at_ns(name)
    running = RUNNING_MODULES.get(file.path)
    if running and running == code_of(file.path, reader.read(file.path) or b""):
        return
    if changes.has_changed(file.path, since_ns):
        advice = f"{_RESTART} and any that it was forked from"
        if name in EARLY_MODULES:
            advice += ", or import replog first"
        yield f"{shown_path(file.path)} may have changed after it was imported; {advice}"

    if file.is_own and name in survey.reached and file.content is not None:
        code = code_of(file.path, file.content)
        if namespace.get("__spec__") is not None:  # Python caches no bytecode for a script
            yield from _cache_doubts(file, reader, code)
        if type(namespace.get("__loader__")) not in _PLAIN_LOADERS:
            return
        is_same = code is not None and not running and _has_functions(survey, namespace, code)
        if is_same and code and may_have_moved(file.path, since_ns):
            is_same = _has_constants(namespace, code)
        if not is_same:
            yield f"{shown_path(file.path)} differs from the code in memory; {_RESTART_OR_SET}"


def _path_of(namespace: dict[str, Any]) -> str | None:
    """Return the absolute path of a module's file. None if it has no file, or a placeholder such as ``<stdin>``."""
    origin = namespace.get("__file__")
    if isinstance(origin, str) and not origin.startswith("<"):
        return os.path.abspath(origin)
    return None


def _uncovered_doubts(survey: Survey, name: str, namespace: dict[str, Any], path: str | None) -> Iterator[str]:
    """Yield the doubts about a loaded module whose file the survey did not find. Libraries generate many of those."""
    is_own = survey.is_own(name.partition(".")[0])
    real_name = str(namespace.get("__name__"))
    has_other_name = real_name != name
    is_alias = has_other_name and (name not in survey.reached or real_name.partition(".")[0] in survey.packages)
    if path is None:
        if is_own and name in survey.reached and "__path__" not in namespace:
            yield f"the module {name:.100} has no file; set code_fingerprint"
    elif stamp_of(path) is None and (is_own or namespace.get("__spec__") is not None):
        yield f"{shown_path(path)} was imported but does not exist; {_RESTART_OR_SET}"
    elif is_own and not is_alias:
        yield f"{shown_path(path)} is not where the name {name:.60} leads; {_RESTART_OR_SET}"


def _cache_doubts(file: CodeFile, reader: FileReader, code: CodeType | None = None) -> Iterator[str]:
    """Yield a doubt if Python accepts cached bytecode for ``file`` that was compiled from other source."""
    if not file.path.endswith(".py") or file.content is None or file.stamp is None:
        return
    path = importlib.util.cache_from_source(file.path)
    cached = reader.read(path) or b""
    flags = int.from_bytes(cached[4:8], "little")  # PEP 552
    key = cached[8:16]
    _, size, modified_ns, _ = file.stamp
    modified_s = modified_ns // 10**9
    expected = b"".join((number % 2**32).to_bytes(4, "little") for number in (modified_s, size))
    is_accepted = flags == 0b01 or key == (importlib.util.source_hash(file.content) if flags else expected)
    if is_accepted and (used := code_of(path, cached)) and used != (code or code_of(file.path, file.content)):
        yield f"{shown_path(path)} is stale; delete it and {_RESTART}"


def _has_functions(survey: Survey, namespace: dict[str, Any], code: CodeType) -> bool:
    """Return whether ``code`` defines the module's functions, and it holds none from an earlier import of another."""
    defined = set(nested_code(code))
    for function in functions_of(namespace.values()):
        home = survey.files.get(function.__globals__.get("__name__", ""))
        if function.__globals__ is namespace:
            if function.__code__ not in defined:
                return False
        elif home and home[0].is_own and is_orphan(function):
            return False
    return True


def _has_constants(namespace: dict[str, Any], code: CodeType) -> bool:
    """Return whether each upper-case name that ``code`` assigns once, and assigns a literal, has that value."""
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    if any(step.argval == ("*",) for step in steps):
        return True  # ``from other import *`` may assign any name
    stores = Counter(step.argval for step in steps if step.opname in ("STORE_NAME", "DELETE_NAME"))
    return all(
        namespace.get(store.argval, load.argval) == load.argval
        for load, store in pairwise(steps)
        if load.opname in ("LOAD_CONST", "LOAD_SMALL_INT") and store.opname == "STORE_NAME" and not store.is_jump_target
        if store.argval.isupper() and stores[store.argval] == 1 and load.argval is not None
    )
