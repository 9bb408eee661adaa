"""Finds every file whose code a state machine can run.

The survey starts at the modules that define the machine and follows imports. It reads files and imports nothing, so its
result does not depend on what else the process has imported, or on which functions have run.

A module that those imports lead to is *reached*. The survey covers the whole top-level package of such a module, and
what the other files in the user's packages import, because one of them may register a handler with the machine.
"""

from __future__ import annotations

import importlib.util
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.machinery import PathFinder
from typing import Any, Final

from .distributions import Distribution, Distributions
from .files import CodeFile, FileReader, digest_of, is_extension, stamp_of
from .import_scan import imports_of

_REPLOG_NEEDS: Final = ("attrs", "msgspec")
"""The libraries that decide what a typed service computes."""
_STANDARD_LIBRARY: Final = os.path.dirname(os.__file__)


def namespace_of(module: object) -> dict[str, Any]:
    """Return a module's variables. A lazy module would run code for an ordinary attribute access."""
    try:
        namespace: dict[str, Any] = object.__getattribute__(module, "__dict__")
    except AttributeError:
        return {}
    return namespace


class Survey:
    """The code of the modules ``roots``, of what they import, and of replog.

    Attributes:
        files: The covered files of each module.
        versions: The name and version of each covered distribution, except the machine's own.
        packages: The covered top-level packages.
        needed: The top-level packages that the reached modules import or require.
        reached: The reached modules, including those that do not exist. ``a.*`` stands for every module in ``a``.
        unknown: For each reached module that loads code which its source does not name, the function that it uses.
    """

    def __init__(self, roots: list[str], reader: FileReader) -> None:
        self.files: dict[str, list[CodeFile]] = {}
        self.versions: set[tuple[str, str]] = set()
        self.packages: set[str] = set()
        self.reached: set[str] = set()
        self.unknown: dict[str, str] = {}
        self._reader = reader
        self._distributions = Distributions(reader)
        self._visited: set[str] = set()
        self._libraries: set[str] = set()
        """The top-level names of libraries, of replog and of the standard library."""
        self._scanned: set[str] = set()
        self._project = self._distributions_of(roots[0].partition(".")[0])

        for name in ("replog", *_REPLOG_NEEDS):
            self._cover(name)
        self._reach(roots)
        self.needed = frozenset(self.packages)
        while others := [file for file in self.all_files() if file.is_own and file.path not in self._scanned]:
            for name in {name.partition(".")[0] for file in others for name in self._scan(file, is_reached=False)}:
                self._cover(name)

    def all_files(self) -> Iterator[CodeFile]:
        """Yield every covered file."""
        return (file for files in self.files.values() for file in files)

    def missing(self) -> Iterator[str]:
        """Yield the reached names that have no file, but would be part of the user's project if they had one."""
        for name in self.reached - self.files.keys():
            top = name.partition(".")[0]
            if self.is_own(top) and (top in self.packages or name == top):
                yield name

    def is_own(self, package: str) -> bool:
        """Return whether a top-level name belongs neither to a library nor to the standard library."""
        return package not in self._libraries

    def _reach(self, names: Iterable[str]) -> None:
        waiting = list(names)
        while waiting:
            name = waiting.pop()
            if not name or name in self.reached:
                continue
            self.reached.add(name)
            self._cover(top := name.partition(".")[0])
            waiting.append(name.rpartition(".")[0])
            if name.endswith(".*"):
                waiting += [one for one, files in self.files.items() if files[0].is_own and one.startswith(name[:-1])]
            for file in self.files.get(name, ()) if top != "replog" else ():
                waiting += self._scan(file, is_reached=True)

    def _scan(self, file: CodeFile, *, is_reached: bool) -> frozenset[str]:
        """Return the modules that ``file`` imports."""
        self._scanned.add(file.path)
        if is_extension(file.path):
            return frozenset()
        package = file.module if file.is_package else file.module.rpartition(".")[0]
        if file.module in ("__main__", "__mp_main__"):
            package = namespace_of(sys.modules.get(file.module)).get("__package__") or ""
        imports = imports_of(file, file.content or self._reader.read(file.path) or b"", package, is_reached=is_reached)
        if imports.unknown and is_reached:
            self.unknown[file.module] = imports.unknown
        return imports.names - {"__main__"}  # which program runs the machine makes no difference

    def _cover(self, name: str) -> None:
        """Add the files of a top-level package, and the distributions that come with it."""
        if name in self._visited or not name.replace("-", "_").isidentifier():
            return
        self._visited.add(name)
        distributions = []
        locations = _locations(name)
        if _is_standard(name, locations):
            self._libraries.add(name)
            return
        for location, is_package in locations:
            self.packages.add(name)
            providers = [] if name == "replog" else self._distributions.providing(name, os.path.dirname(location))
            distributions += providers
            self._add_files(self._reader.modules(name, location) if is_package else [(name, location)], name, providers)
        for distribution in distributions:
            self._cover_distribution(distribution)

    def _add_files(self, modules: Iterable[tuple[str, str]], package: str, providers: list[Distribution]) -> None:
        is_project = any(one in self._project or self._distributions.is_local(one) for one in providers)
        is_own = package != "replog" and (is_project or not providers)
        if not is_own:
            self._libraries.add(package)
        # A published wheel has other binaries for each processor, and its version identifies them.
        is_published = not is_own and bool(providers) and all(map(self._distributions.is_published, providers))
        for module, path in modules:
            stamp = stamp_of(path)
            if is_published and is_extension(path):
                file = CodeFile(module, path, stamp, b"", None, is_own)
            elif (content := self._reader.read(path)) is not None:
                is_kept = is_own and not is_extension(path)
                file = CodeFile(module, path, stamp, digest_of(path, content), content if is_kept else None, is_own)
            else:
                continue
            self.files.setdefault(module, []).append(file)

    def _cover_distribution(self, distribution: Distribution) -> None:
        """Add the version and all the packages of a library, and those of the libraries that it requires."""
        identity = (distribution.name, distribution.version)
        if distribution in self._project or distribution.name == "replog" or identity in self.versions:
            return
        self.versions.add(identity)
        for name in distribution.packages:
            self._cover(name)
        for required in self._distributions.required_by(distribution):
            self._cover_distribution(required)

    def _distributions_of(self, name: str) -> list[Distribution]:
        directories = [os.path.dirname(location) for location, _ in _locations(name)]
        return [one for directory in directories for one in self._distributions.providing(name, directory)]


def _locations(name: str) -> list[tuple[str, bool]]:
    """Return the directories of a top-level package or the file of a module, each with whether it is a directory."""
    namespace = namespace_of(sys.modules.get(name))
    directories = namespace.get("__path__")
    file = namespace.get("__file__")
    if name not in sys.modules:
        with suppress(ImportError, ValueError):
            # For a standard name, other finders have side effects: asked for ``distutils``, one imports setuptools.
            spec = PathFinder.find_spec(name) if name in sys.stdlib_module_names else importlib.util.find_spec(name)
            if spec:
                directories = spec.submodule_search_locations
                file = spec.origin if spec.has_location else None
    if isinstance(directories, Iterable) and directories:
        return [(os.path.abspath(directory), True) for directory in directories]
    return [(os.path.abspath(file), False)] if isinstance(file, str) and not file.startswith("<") else []


def _is_standard(name: str, locations: list[tuple[str, bool]]) -> bool:
    """Return whether a top-level name is part of the standard library, for which Python's version stands."""
    if not locations:
        return name in sys.stdlib_module_names or name in sys.builtin_module_names
    directory, entry = os.path.split(locations[0][0])
    is_alias = name in sys.stdlib_module_names and entry.partition(".")[0] != name
    is_compiled = os.path.basename(directory) == "lib-dynload"
    return is_alias or is_compiled or directory == _STANDARD_LIBRARY
