"""The fingerprint of an index depends neither on the hash seed, nor on how Python runs its module (X1)."""

import os
import subprocess
import sys

import pytest

from tests.unit.service.test_fingerprint import SOURCE


@pytest.mark.slow
def test_every_process_and_release_has_the_same_fingerprint(tmp_path):
    """A release that changes this value makes every cluster compare its indexes."""
    function = "lambda i: (words(i), i.cost, settings(i), remembered(i), i.level in {Level.LOW, Level.HIGH})"
    script = tmp_path / "tracker.py"
    script.write_text(SOURCE.replace("FUNCTION", function) + "print(Tracker.index._fingerprint)")
    for seed, arguments in enumerate([[script], ["-OO", "-c", "import tracker"]]):
        environment = os.environ | {"PYTHONHASHSEED": str(seed)}
        command = [sys.executable, *arguments]
        assert subprocess.check_output(command, cwd=tmp_path, env=environment, text=True) == "1b05e4fcdfa437aa\n"
