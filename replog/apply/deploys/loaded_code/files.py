"""Lists and reads the code files of a package, in a directory or in a zip archive."""

from __future__ import annotations

import importlib.util
import marshal
import os
import re
import warnings
import zipfile
from collections.abc import Iterator
from contextlib import suppress
from contextvars import Context
from types import CodeType
from typing import Any, Final, NamedTuple, cast

import xxhash

PYC_HEADER_BYTES: Final = 16
_CODE_FILE: Final = re.compile(r"([\w-]+)(?:\.pyc?|(?:\.[\w-]+)?\.(?:so|pyd))")
_PACKAGE_DIRECTORY: Final = re.compile(r"(?!__pycache__)[\w-]+")
_QUIET_FILE: Final = "<replog fingerprint>"
_QUIET_FILTER: Final = ("ignore", None, Warning, re.compile(_QUIET_FILE), 0)
"""Ignores the compiler's warnings about the made-up file ``_QUIET_FILE``, and no others."""

Stamp = tuple[int, int, int, int] | None
"""A file's inode, size, modification time and status change time. None if the file is missing."""


class CodeFile(NamedTuple):
    """A file from which Python can import a module.

    Attributes:
        module: The module's full name.
        path: The file's path. For a member of an archive, it continues the archive's path.
        stamp: The file's stamp before it was read.
        digest: A hash of the code. Empty if the version of a distribution stands for the file.
        content: The bytes of the file, if it is the user's Python code.
        is_own: Whether the file is part of the user's project, as opposed to a library.
    """

    module: str
    path: str
    stamp: Stamp
    digest: bytes
    content: bytes | None
    is_own: bool

    @property
    def is_package(self) -> bool:
        """Whether this is the ``__init__`` file of a package."""
        return os.path.basename(self.path).startswith("__init__.")


def is_extension(path: str) -> bool:
    """Return whether ``path`` is a compiled extension module."""
    return path.endswith((".so", ".pyd"))


def outer_file(path: str) -> str:
    """Return the path of the archive that contains ``path``, or ``path`` itself if no archive does."""
    if os.path.exists(path):
        return path
    outer = path
    while not os.path.exists(outer) and (parent := os.path.dirname(outer)) != outer:
        outer = parent
    return outer if os.path.isfile(outer) else path


def stamp_of(path: str) -> Stamp:
    """Return the stamp of a file, or of the archive that contains it."""
    try:
        status = os.stat(outer_file(path))
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def shown_path(path: str) -> str:
    """Return the end of a path, as printable text."""
    text = ascii(path)[1:-1]
    return text if len(text) <= 120 else f"...{text[-117:]}"


def compile_quietly(source: bytes, flags: int = 0) -> Any:
    """Compile a module like ``compile``, but neither show nor raise the compiler's warnings.

    ``warnings.catch_warnings`` is not thread-safe. It would discard the filters that other threads add meanwhile, and
    two threads that use it at once can leave every warning ignored. So this adds one narrow filter and removes it.
    """
    filters = cast("list[object]", warnings.filters)
    filters.insert(0, _QUIET_FILTER)
    try:
        # A context can have filters of its own. An empty context uses those of the process.
        return Context().run(compile, source, _QUIET_FILE, "exec", flags, dont_inherit=True)
    finally:
        with suppress(ValueError):  # The program has reset its filters.
            filters.remove(_QUIET_FILTER)


def code_of(path: str, content: bytes) -> CodeType | None:
    """Return the code in a source or bytecode file, or None if this Python cannot import it."""
    with suppress(SyntaxError, ValueError, EOFError, TypeError):
        if not path.endswith(".pyc"):
            return cast("CodeType", compile_quietly(content))
        if content.startswith(importlib.util.MAGIC_NUMBER):
            code = marshal.loads(content[PYC_HEADER_BYTES:])
            return code if isinstance(code, CodeType) else None
    return None


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield ``code`` and the code of every function and class that it defines."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


def digest_of(path: str, content: bytes) -> bytes:
    """Hash a file's code. The time and the path that a bytecode file records are left out."""
    if path.endswith(".pyc") and (code := code_of(path, content)):
        content = marshal.dumps(_without_path(code), 2)  # later formats depend on reference counts
    return xxhash.xxh3_128_digest(content)


def _without_path(code: CodeType) -> CodeType:
    constants = (_without_path(one) if isinstance(one, CodeType) else one for one in code.co_consts)
    return code.replace(co_filename="", co_consts=tuple(constants))


class FileReader:
    """Reads files and directories by path, also inside zip archives. It keeps the archives open until ``close``."""

    def __init__(self) -> None:
        self._archives: dict[str, zipfile.ZipFile] = {}

    def close(self) -> None:
        """Close the archives."""
        for archive in self._archives.values():
            archive.close()

    def read(self, path: str) -> bytes | None:
        """Return a file's content, or None if it is missing or forbidden. Python cannot import it then either."""
        with suppress(FileNotFoundError, PermissionError, IsADirectoryError, zipfile.BadZipFile):
            try:
                with open(path, "rb", buffering=0) as file:
                    return file.readall()
            except NotADirectoryError:
                return self._member(path).read_bytes()
        return None

    def entries(self, directory: str) -> dict[str, bool]:
        """Return the files and directories in ``directory``, each with whether it is a directory. Follows links."""
        with suppress(FileNotFoundError, PermissionError, zipfile.BadZipFile):
            try:
                with os.scandir(directory) as found:
                    return {one.name: one.is_dir() for one in found if _is_file_or_directory(one)}
            except NotADirectoryError:
                member = self._member(directory)
                return {one.name: one.is_dir() for one in member.iterdir()} if member.is_dir() else {}
        return {}

    def modules(self, package: str, directory: str, above: tuple[str, ...] = ()) -> Iterator[tuple[str, str]]:
        """Yield the name and the path of every module of a package. ``above`` ends a loop of symbolic links."""
        if (real := os.path.realpath(directory)) in above:
            return
        for name, is_directory in sorted(self.entries(directory).items()):
            path = os.path.join(directory, name)
            if is_directory and _PACKAGE_DIRECTORY.fullmatch(name):
                yield from self.modules(f"{package}.{name}", path, (*above, real))
            elif not is_directory and (match := _CODE_FILE.fullmatch(name)):
                yield package if match[1] == "__init__" else f"{package}.{match[1]}", path

    def _member(self, path: str) -> zipfile.Path:
        outer = outer_file(path)
        if outer not in self._archives:
            self._archives[outer] = zipfile.ZipFile(outer)
        root = zipfile.Path(self._archives[outer])
        inner = path[len(outer) :].strip(os.sep)
        return root / inner if inner else root


def _is_file_or_directory(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_file() or entry.is_dir()
    except OSError:  # a link to itself
        return False
