"""Everything that a release offered still exists. Only ``make compat`` collects this file."""

from __future__ import annotations

import fcntl
import functools
import json
import os
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from .interface import Interface, breaking_changes
from .outputs import describe_outputs
from .releases import PROGRAMS, RELEASES, TODAY, Release, Tree

PUBLIC = (
    "replog", "replog.blocking", "replog.cli", "replog.cli_kit", "replog.client", "replog.command_start",
    "replog.config", "replog.errors", "replog.local_cluster", "replog.ports", "replog.sim", "replog.state_machine",
    "replog.recipes", "replog.testing", "replog.joining:rejoin_directory", "replog.paxos.effects:NoChangeCode",
    "shop_sm", "shop_sm.answers", "shop_sm.client", "shop_sm.commands", "shop_sm.limits", "shop_sm.queries",
    "shop_sm.replicas", "shop_sm.results", "replog.gateway",
)  # fmt: skip
"""Public modules, or ``module:name`` if only that name is public. A release need not have all of them."""

KNOWN_BREAKS = {
    "7792e108": (
        # The two releases conflict here, and today's code matches b0af8f34.
        # Receipt is a tuple of six fields there, so `reply, slot, offset = receipt` fails.
        r"name replog(\.client)?\.Receipt: value changed from \['reply', 'slot', 'offset'\] to .*",
        # The library constructs these classes and returns the instances. Their attributes and methods are compared.
        r"name replog\.blocking\.Client: parameter (portal|inner|runner) .*",
        r"name replog\.sim\.(SeedResult|SimulationReport): parameter \w+ (moved from position \d+|is now required)",
    ),
}
"""Patterns of the breaking changes that were released. Each must match a change. Do not add new ones."""

each_release = pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.commit)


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


def assert_compatible(old: Interface, new: Interface, known: tuple[str, ...] = ()) -> None:
    assert old, "the release's interface is empty"
    changes = breaking_changes(old, new)
    unexpected = [change for change in changes if not any(re.fullmatch(pattern, change) for pattern in known)]
    if unexpected:
        pytest.fail("\n".join(["breaking changes:", *unexpected]), pytrace=False)
    for pattern in known:
        assert any(re.fullmatch(pattern, change) for change in changes), f"no longer broken: {pattern}"


def outputs_of_today(run_folder: Path) -> Interface:
    """Describe today's outputs once in a run. That takes minutes, so the workers of the run share the result."""
    with (run_folder / "outputs.json").open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        if not file.seek(0, os.SEEK_END):
            json.dump(describe_outputs(TODAY, describe_commands(TODAY), run_folder / "today", has_http=True), file)
        file.seek(0)
        return json.load(file)


@pytest.mark.timeout(1200)
def test_todays_commands_print_json(run_folder: Path) -> None:
    """This comes first, so that no worker has to wait for the result later."""
    assert any("replog status" in item for item in outputs_of_today(run_folder))


@each_release
def test_names_signatures_and_settings(release: Release, tree_of: Callable[[Release], Tree]) -> None:
    tree = tree_of(release)
    words = ("api", *PUBLIC, *documented_imports(tree))
    assert_compatible(_describe(tree, *words), _describe(TODAY, *words), KNOWN_BREAKS.get(release.commit, ()))


@each_release
def test_commands_and_flags(release: Release, tree_of: Callable[[Release], Tree]) -> None:
    assert_compatible(describe_commands(tree_of(release)), describe_commands(TODAY))


@each_release
def test_environment_variables_outside_the_settings(release: Release, tree_of: Callable[[Release], Tree]) -> None:
    def variables(tree: Tree) -> Interface:
        sources = [path for package in ("replog", "shop_sm", "bench") for path in (tree.path / package).rglob("*.py")]
        pattern = re.compile(r'"((?:REPLOG|SHOP|BENCH)_[A-Z_]+)"')
        return {f"variable {name}": {} for path in sources for name in pattern.findall(path.read_text())}

    assert_compatible(variables(tree_of(release)), variables(TODAY))


@pytest.mark.parametrize("release", [each for each in RELEASES if each.has_http], ids=lambda release: release.commit)
def test_routes_of_the_shop(release: Release, tree_of: Callable[[Release], Tree]) -> None:
    assert_compatible(_describe(tree_of(release), "shop-routes"), _describe(TODAY, "shop-routes"))


@each_release
@pytest.mark.timeout(1200)
def test_json_keys_metrics_and_admin_routes(
    release: Release, tree_of: Callable[[Release], Tree], run_folder: Path, tmp_path: Path
) -> None:
    tree = tree_of(release)
    outputs = describe_outputs(tree, describe_commands(tree), tmp_path, has_http=release.has_http)
    assert_compatible(outputs, outputs_of_today(run_folder))
