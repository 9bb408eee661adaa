"""Describes the interface of a source tree, and stores the previous release's, which takes a minute to describe."""

import json
import lzma
import re
import sys
from pathlib import Path

import msgspec

from .interface import Interface
from .outputs import describe_outputs
from .releases import PROGRAMS, Tree

PUBLIC = (
    "replog", "replog.blocking", "replog.client",
    "replog.config", "replog.errors", "replog.local_cluster", "replog.ports", "replog.sim", "replog.state_machine",
    "replog.recipes", "replog.testing", "replog.joining:rejoin_directory", "replog.paxos.effects:NoChangeCode",
    "shop_sm", "shop_sm.answers", "shop_sm.client", "shop_sm.commands", "shop_sm.limits", "shop_sm.queries",
    "shop_sm.replicas", "shop_sm.results", "replog.gateway",
)  # fmt: skip
"""Public modules, or ``module:name`` if only that name is public."""


class ReleaseInterface(msgspec.Struct, frozen=True):
    """Everything that a release offers.

    Attributes:
        python: The Python that described it. Inherited members and signatures depend on that.
        public: The modules and names whose members ``items`` has.
        items: Its Python names, commands, flags, settings, variables, routes, metrics and JSON keys.
    """

    python: str
    public: tuple[str, ...]
    items: Interface


def documented_imports(tree: Tree) -> tuple[str, ...]:
    """Return ``module:name`` for each ``from ... import`` in the tree's README, docs and examples."""
    paths = [tree.path / "README.md", *tree.path.glob("docs/**/*.md"), *tree.path.glob("examples/**/*.py")]
    pattern = re.compile(r"^\s*from ((?:replog|shop_sm)[\w.]*) import (\([^)]*\)|[\w, ]+)", re.MULTILINE)
    imports = {match for path in paths for match in pattern.findall(path.read_text())}
    return tuple(sorted(f"{module}:{name}" for module, names in imports for name in re.findall(r"\w+", names)))


def _describe(tree: Tree, *words: str) -> dict[str, dict[str, object]]:
    return json.loads(tree.run(PROGRAMS / "describe.py", *words, is_fresh=True))  # it examines imports


def describe_variables(tree: Tree) -> Interface:
    sources = [path for package in ("replog", "shop_sm", "bench") for path in (tree.path / package).rglob("*.py")]
    pattern = re.compile(r'"((?:REPLOG|SHOP|BENCH)_[A-Z_]+)"')
    return {f"variable {name}": {} for path in sources for name in pattern.findall(path.read_text())}


def describe_release(tree: Tree, folder: Path, more_public: tuple[str, ...] = ()) -> ReleaseInterface:
    """Run the code of a source tree, with a cluster in ``folder``."""
    public = tuple(dict.fromkeys((*PUBLIC, *documented_imports(tree), *more_public)))
    commands = _describe(tree, "cli", "replog") | _describe(tree, "cli", "shop_sm") | _describe(tree, "cli", "bench")
    items = {
        **_describe(tree, "api", *public),
        **commands,
        **describe_variables(tree),
        **_describe(tree, "shop-routes"),
        **describe_outputs(tree, commands, folder),
    }
    return ReleaseInterface(sys.implementation.cache_tag, public, items)


def write_interface(path: Path, interface: ReleaseInterface) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(lzma.compress(msgspec.json.encode(interface, order="sorted")))


def read_interface(path: Path) -> ReleaseInterface:
    return msgspec.json.decode(lzma.decompress(path.read_bytes()), type=ReleaseInterface)
