"""A directory in an unknown format is refused with advice, and is not changed.

These tests start processes. The others are in ``tests/unit/storage/test_old_formats.py``.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from replog.errors import StorageError
from tests.unit.storage.test_old_formats import before, contents, old, set_format

__all__ = ["before", "old"]
DEADLINE_S = 30


@pytest.mark.slow
@pytest.mark.processes
def test_serve_refuses_an_unknown_format_without_a_traceback(old: Path) -> None:
    """``replog serve`` reports the unknown format without a traceback, and exits with the code of ``StorageError``."""
    set_format(old, 2)
    before = contents(old)
    settings = old.parent / "replica.toml"
    settings.write_text(f'data_dir = "{old.name}"\nstate_machine = "shop_sm:Shop"\nmembers = {{n1 = "127.0.0.1:1"}}\n')
    words = [sys.executable, "-m", "replog", "serve", "--config", str(settings)]
    done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=DEADLINE_S)
    assert done.returncode == StorageError.exit_code, done.stderr
    assert re.search(
        r"format version 2.*versions 3 to 5 only.*use the release that wrote it", " ".join(done.stderr.split())
    )
    assert "Traceback" not in done.stderr
    assert contents(old) == before
