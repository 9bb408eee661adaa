"""``shop demo`` passes only if every replica has the exact totals, and can fail.

These tests start processes. The others are in ``tests/unit/shop_sm/test_demo.py``.
"""

import json
import os
import re
import subprocess
import sys

import pytest

from tests.repository.imports import ROOT
from tests.repository.pages.page_runner import blocks

DEADLINE_S = 480


@pytest.mark.slow
@pytest.mark.processes
def test_the_readme_shows_the_output_of_the_demo() -> None:
    """The lines are equal except for their numbers and digests, and the known totals are exactly equal."""
    (shown,) = (block.text for block in blocks((ROOT / "README.md").read_text()) if block.kind == "text")
    command = [sys.executable, "-m", "shop_sm", "demo"]
    printed = subprocess.check_output(command, stderr=subprocess.STDOUT, text=True, timeout=DEADLINE_S)

    def shapes(text: str) -> set[str]:
        return set(re.sub(r"(?:\w{8}\.\.|[\d, ])+", " ", text).splitlines())

    assert shapes(shown) <= shapes(printed)
    assert re.search(r"^known .*", shown, re.MULTILINE)[0] in printed


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.long
@pytest.mark.parametrize("kills", [0, 1, 5])
def test_the_demo_ends_with_the_known_totals_on_every_replica(kills: int) -> None:
    """The demo kills leaders under load, and all three replicas end with exactly the sample's totals.

    Each kill must interrupt the load. With five kills, the load would finish before the second kill if it did not wait
    for the first failover to end.
    """
    environment = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
    done = subprocess.run(
        [sys.executable, "-m", "shop_sm", "demo", "--json", "--kills", str(kills)],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
        env=environment,
    )
    assert done.returncode == 0, done.stderr
    fields = json.loads(done.stdout)
    assert fields["ok"] is True
    assert (fields["orders"], fields["customers"], fields["units"]) == (6_919, 2_357, 16_479)
    assert fields["revenue_minor"] == 24_409_194
    assert sorted(fields["digests"]) == ["n1", "n2", "n3"]
    assert len(set(fields["digests"].values())) == 1
    assert fields["leader_kills"] == len(fields["gaps_ms"]) == kills
    assert all(gap_ms > 0 for gap_ms in fields["gaps_ms"])
    assert fields["failover_ms"] == max(fields["gaps_ms"], default=None)
    assert fields["orders_per_s"] > 0
