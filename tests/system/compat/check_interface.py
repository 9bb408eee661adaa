"""What the previous release's user docs show still exists. Only ``make compat`` collects this file."""

import fcntl
import re
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from .documented_items import documented, words_of_user_docs
from .fixtures import interface_path
from .interface import breaking_changes
from .recorded_interface import ReleaseInterface, describe_release, read_interface, write_interface
from .releases import PREVIOUS, TODAY, Release, Tree

ANNOUNCED_REMOVALS = (
    r"module replog\.joining: removed",
    r"flag replog serve --record(-contents|-bytes-max)?: removed",
    r"flag replog sim --(replay-record|replicas|membership): removed",
    r"json `replog sim .*` \[\]\.(elections|slots_chosen|reads_linearizable|reads_stale): removed",
    r"name replog\.sim\.(SeedResult|SimulationReport)\.(elections|slots_chosen|reads_(linearizable|stale)): removed",
    r"name replog\.sim\.(SeedResult|SimulationReport): parameter \w+ (was removed|moved|can no longer be passed) .*",
    r"name replog\.sim\.run_seeds?: parameter (replicas|changes) was removed or renamed",
    r"name replog\.sim\.run_seeds?: parameter state_machine is now required",
    r"name replog\.run_replica: parameter recorder was removed or renamed",
    r"(command|flag|variable \w+ of) replog upgrade finalize( \S+)?: removed",
    r"name replog\.\S+\.finalize_upgrade: removed",
)
"""Patterns of the breaking changes that the changelog's upgrade steps name. Each must match a change."""


def interface_of_today(run_folder: Path) -> ReleaseInterface:
    """Describe today's code once in a run. That takes minutes, so the workers of the run share the result."""
    path = run_folder / "interface.json.xz"
    with (run_folder / "interface.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            released = read_interface(interface_path(PREVIOUS.commit)).public
            write_interface(path, describe_release(TODAY, run_folder / "today", released))
    return read_interface(path)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("source", ["recorded", pytest.param("live", marks=pytest.mark.long)])
def test_the_documented_interface_of_the_previous_release_still_exists(
    source: str, tree_of: Callable[[Release], Tree], run_folder: Path, tmp_path: Path
) -> None:
    tree = tree_of(PREVIOUS)
    old = read_interface(interface_path(PREVIOUS.commit))
    if source == "live" or old.python != sys.implementation.cache_tag:
        old = describe_release(tree, tmp_path)
    promised = documented(old.items, words_of_user_docs(tree.path))
    assert promised.keys() >= {"name replog.Client.submit", "flag replog status --json"}

    changes = breaking_changes(promised, interface_of_today(run_folder).items)
    for pattern in ANNOUNCED_REMOVALS:
        others = [change for change in changes if not re.fullmatch(pattern, change)]
        assert others != changes, f"no change matches {pattern}"
        changes = others
    if changes:
        pytest.fail("\n".join(["breaking changes:", *changes]), pytrace=False)
