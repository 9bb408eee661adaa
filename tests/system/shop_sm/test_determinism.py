"""The same log gives the same state under three hash seeds, and the source uses nothing nondeterministic.

These tests start processes. The others are in ``tests/unit/shop_sm/test_determinism.py``.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
def test_three_hash_seeds_give_one_digest() -> None:
    """The same log applied by three processes with different hash seeds leaves the same digest."""
    digests = []
    for hash_seed in ("0", "1", "4711"):
        output = subprocess.run(
            [
                sys.executable,
                "-c",
                "from tests.unit.shop_sm.test_determinism import digest_of_history; print(digest_of_history(7, 300))",
            ],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            cwd=Path(__file__).parents[3],
            capture_output=True,
            check=True,
            text=True,
        )
        digests.append(output.stdout.strip())
    assert len(set(digests)) == 1
    assert len(digests[0]) >= 32
