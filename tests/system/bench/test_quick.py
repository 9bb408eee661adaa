"""``bench quick`` in its short form. No speed is asserted."""

import json
from pathlib import Path

import pytest

from .test_smoke import assert_reproducible, run_bench

pytestmark = [pytest.mark.processes, pytest.mark.slow]


def test_bench_quick_prints_one_narrow_table_and_draws_a_chart(tmp_path: Path) -> None:
    lines = run_bench("quick", "--smoke", "--results", str(tmp_path), "--data", str(tmp_path)).stdout.splitlines()
    (path,) = tmp_path.glob("*-quick.json")
    result = json.loads(path.read_text())
    assert_reproducible(result, "quick")
    per_slot = {(fact["load"], fact["callers"]): fact["commands_per_slot"] for fact in result["facts"]}
    loads = [(load, callers) for load in ("typed", "orders", "unbatched", "puts") for callers in (1, 16, 256)]
    assert list(per_slot) == [*loads, ("kill", 16)]
    assert per_slot["unbatched", 256] <= 1 < per_slot["orders", 256]
    assert per_slot["typed", 256] > 1
    for line, fact in zip(lines[1:-2], result["facts"], strict=True):
        assert f" {fact['rate_per_s']:,.0f} " in line
    assert max(map(len, lines)) <= 100
    assert "kill -9" in (tmp_path / "figures" / "quick-light.svg").read_text()
