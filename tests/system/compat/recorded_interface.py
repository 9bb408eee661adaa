"""Describes the interface of a source tree, and stores that of each release, which takes a minute to describe."""

from __future__ import annotations

import functools
import json
import lzma
import re
import sys
from pathlib import Path

import msgspec

from .interface import Interface
from .outputs import describe_outputs
from .releases import PROGRAMS, Release, Tree

PUBLIC = (
    "replog", "replog.blocking", "replog.cli", "replog.cli_kit", "replog.client", "replog.command_start",
    "replog.config", "replog.errors", "replog.local_cluster", "replog.ports", "replog.sim", "replog.state_machine",
    "replog.recipes", "replog.testing", "replog.joining:rejoin_directory", "replog.paxos.effects:NoChangeCode",
    "shop_sm", "shop_sm.answers", "shop_sm.client", "shop_sm.commands", "shop_sm.limits", "shop_sm.queries",
    "shop_sm.replicas", "shop_sm.results", "replog.gateway",
)  # fmt: skip
"""Public modules, or ``module:name`` if only that name is public. A release need not have all of them."""


class ReleaseInterface(msgspec.Struct, frozen=True):
    """Everything that a release offers.

    Attributes:
        python: The Python that described it. Inherited members and signatures depend on that.
        public: The modules and names that ``names`` describes.
    """

    python: str
    public: tuple[str, ...]
    names: Interface
    commands: Interface
    variables: Interface
    shop_routes: Interface
    outputs: Interface


def documented_imports(tree: Tree) -> tuple[str, ...]:
    """Return ``module:name`` for each ``from ... import`` in the tree's README, docs and examples."""
    paths = [tree.path / "README.md", *tree.path.glob("docs/**/*.md"), *tree.path.glob("examples/**/*.py")]
    pattern = re.compile(r"^\s*from ((?:replog|shop_sm)[\w.]*) import (\([^)]*\)|[\w, ]+)", re.MULTILINE)
    imports = {match for path in paths for match in pattern.findall(path.read_text())}
    return tuple(sorted(f"{module}:{name}" for module, names in imports for name in re.findall(r"\w+", names)))


def _describe(tree: Tree, *words: str) -> dict[str, dict[str, object]]:
    return json.loads(tree.run(PROGRAMS / "describe.py", *words, is_fresh=True))  # it examines imports


@functools.cache
def describe_commands(tree: Tree) -> Interface:
    return _describe(tree, "cli", "replog") | _describe(tree, "cli", "shop_sm") | _describe(tree, "cli", "bench")


def describe_names(tree: Tree, public: tuple[str, ...]) -> Interface:
    return _describe(tree, "api", *public)


def describe_variables(tree: Tree) -> Interface:
    sources = [path for package in ("replog", "shop_sm", "bench") for path in (tree.path / package).rglob("*.py")]
    pattern = re.compile(r'"((?:REPLOG|SHOP|BENCH)_[A-Z_]+)"')
    return {f"variable {name}": {} for path in sources for name in pattern.findall(path.read_text())}


def describe_shop_routes(tree: Tree) -> Interface:
    return _describe(tree, "shop-routes")


def describe_release(release: Release, tree: Tree, folder: Path, more_public: tuple[str, ...] = ()) -> ReleaseInterface:
    """Run the code of a release, with a cluster in ``folder``."""
    public = tuple(dict.fromkeys((*PUBLIC, *documented_imports(tree), *more_public)))
    return ReleaseInterface(
        python=sys.implementation.cache_tag,
        public=public,
        names=describe_names(tree, public),
        commands=describe_commands(tree),
        variables=describe_variables(tree),
        shop_routes=describe_shop_routes(tree) if release.has_http else {},
        outputs=describe_outputs(tree, describe_commands(tree), folder, has_http=release.has_http),
    )


def write_interface(path: Path, interface: ReleaseInterface) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(lzma.compress(msgspec.json.encode(interface, order="sorted")))


def read_interface(path: Path) -> ReleaseInterface:
    return msgspec.json.decode(lzma.decompress(path.read_bytes()), type=ReleaseInterface)
