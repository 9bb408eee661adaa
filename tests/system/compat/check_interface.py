"""Everything that a release offered still exists. Only ``make compat`` collects this file."""

from __future__ import annotations

import fcntl
import re
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from .fixtures import interface_path
from .interface import Interface, breaking_changes
from .recorded_interface import ReleaseInterface, describe_release, read_interface, write_interface
from .releases import RELEASES, TODAY, Release, Tree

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


def assert_compatible(old: Interface, new: Interface, known: tuple[str, ...] = ()) -> None:
    assert old, "the release's interface is empty"
    changes = breaking_changes(old, new)
    unexpected = [change for change in changes if not any(re.fullmatch(pattern, change) for pattern in known)]
    if unexpected:
        pytest.fail("\n".join(["breaking changes:", *unexpected]), pytrace=False)
    for pattern in known:
        assert any(re.fullmatch(pattern, change) for change in changes), f"no longer broken: {pattern}"


def interface_of_today(run_folder: Path) -> ReleaseInterface:
    """Describe today's code once in a run. That takes minutes, so the workers of the run share the result."""
    path = run_folder / "interface.json.xz"
    with (run_folder / "interface.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            released = tuple(name for one in RELEASES for name in read_interface(interface_path(one.commit)).public)
            write_interface(path, describe_release(RELEASES[-1], TODAY, run_folder / "today", released))
    return read_interface(path)


@pytest.mark.timeout(1200)
def test_todays_commands_print_json(run_folder: Path) -> None:
    """This comes first, so that no worker has to wait for the result later."""
    assert any("replog status" in item for item in interface_of_today(run_folder).outputs)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("source", ["recorded", pytest.param("live", marks=pytest.mark.long)])
@pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.commit)
def test_the_interface_of_a_release_still_exists(
    release: Release, source: str, tree_of: Callable[[Release], Tree], run_folder: Path, tmp_path: Path
) -> None:
    old = read_interface(interface_path(release.commit))
    if source == "live" or old.python != sys.implementation.cache_tag:
        old = describe_release(release, tree_of(release), tmp_path)
    new = interface_of_today(run_folder)
    assert_compatible(old.names, new.names, KNOWN_BREAKS.get(release.commit, ()))
    assert_compatible(old.commands, new.commands)
    assert_compatible(old.variables, new.variables)
    if release.has_http:
        assert_compatible(old.shop_routes, new.shop_routes)
    assert_compatible(old.outputs, new.outputs)
