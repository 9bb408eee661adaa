"""Reads which installed distribution a top-level package belongs to, and what that distribution requires.

``importlib.metadata`` answers the same questions, but it parses the metadata of every distribution to do so.
"""

from __future__ import annotations

import os
import re
import sys
from typing import Final, NamedTuple

from .files import FileReader

_INSTALL_DIRECTORIES: Final = ("site-packages", "dist-packages")
_RECORDED_PACKAGE: Final = re.compile(r"\n(\w+)(?:/|\.(?:[\w-]+\.)?(?:pyc?|so|pyd),)")
_REQUIREMENT: Final = re.compile(r"^Requires-Dist: *([\w.-]+)(?!.*\bextra *==)", re.MULTILINE)
_PUBLISHED_TAG: Final = re.compile(r"^Tag: .*-(?:many|musl)linux", re.MULTILINE)


class Distribution(NamedTuple):
    """An installed distribution.

    Attributes:
        name: Its normalized name.
        version: Its version.
        packages: The top-level packages and modules that it installed.
        path: Its metadata directory.
    """

    name: str
    version: str
    packages: frozenset[str]
    path: str


class Distributions:
    """The distributions in the directories and archives from which this process imports."""

    def __init__(self, reader: FileReader) -> None:
        self._reader = reader
        self._installed: dict[str, list[Distribution]] = {}

    def providing(self, package: str, directory: str) -> list[Distribution]:
        """Return the distributions that installed a top-level package in ``directory``."""
        return [one for one in self._installed_in(directory) if package in one.packages]

    def required_by(self, distribution: Distribution) -> list[Distribution]:
        """Return the installed distributions that ``distribution`` requires. Those of its extras are left out."""
        names = _REQUIREMENT.findall(self._text(distribution.path, "METADATA"))
        names += re.findall(r"(?m)^[\w.-]+", self._text(distribution.path, "requires.txt").partition("\n\n")[0])
        directories = [os.path.dirname(distribution.path), *(one for one in sys.path if isinstance(one, str))]
        found: dict[str, Distribution] = {}
        for directory in directories if names else ():
            found = {one.name: one for one in self._installed_in(os.path.abspath(directory))} | found
        return [found[name] for name in map(_normalized, names) if name in found]

    def is_local(self, distribution: Distribution) -> bool:
        """Return whether a distribution was installed from a project directory, as by ``pip install .``."""
        if self._text(distribution.path, "INSTALLER").strip() == "conda":  # it keeps the directory of the build
            return False
        has_metadata = distribution.path.endswith(".egg-info") or self._text(distribution.path, "METADATA")
        return not has_metadata or '"dir_info"' in self._text(distribution.path, "direct_url.json")

    def is_published(self, distribution: Distribution) -> bool:
        """Return whether a distribution is a wheel from a package index, built there for many Linux systems."""
        is_portable = _PUBLISHED_TAG.search(self._text(distribution.path, "WHEEL"))
        return bool(is_portable) and not self._text(distribution.path, "direct_url.json")

    def _installed_in(self, directory: str) -> list[Distribution]:
        if directory not in self._installed:
            # Elsewhere, an egg-info directory is what a build leaves in a project's source tree.
            kinds = (".dist-info", ".egg-info") if directory.endswith(_INSTALL_DIRECTORIES) else (".dist-info",)
            names = [name for name in self._reader.entries(directory) if name.endswith(kinds)]
            self._installed[directory] = [self._read(os.path.join(directory, name)) for name in names]
        return self._installed[directory]

    def _read(self, path: str) -> Distribution:
        stem = os.path.basename(path).rpartition(".")[0]
        name, version, *_ = [*stem.split("-"), ""]  # the version may be missing
        listed = _RECORDED_PACKAGE.findall("\n" + self._text(path, "RECORD"))
        packages = set(listed or self._text(path, "top_level.txt").split()) - {"__pycache__"}
        return Distribution(_normalized(name), version.lower(), frozenset(packages or [_normalized(name)]), path)

    def _text(self, path: str, name: str) -> str:
        return (self._reader.read(os.path.join(path, name)) or b"").decode(errors="replace")


def _normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "_", name).lower()
