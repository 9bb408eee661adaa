"""The sets in a service's arguments and rows iterate in the same order under every hash seed.

These tests start processes. The others are in ``tests/unit/service/test_ordered_sets.py``.
"""

import os
import subprocess
import sys

import pytest

from tests.repository.imports import ROOT
from tests.unit.service.test_ordered_sets import WORDS


@pytest.mark.slow
def test_results_do_not_depend_on_the_hash_seed() -> None:
    command = [sys.executable, "-c", "import tests.unit.service.test_ordered_sets as module; module.print_results()"]
    printed = {
        subprocess.check_output(command, cwd=ROOT, env={**os.environ, "PYTHONHASHSEED": seed}, text=True)
        for seed in ("1", "2", "3")
    }
    assert len(printed) == 1
    assert printed.pop().startswith(f"{WORDS} {[WORDS, WORDS]}\n")
