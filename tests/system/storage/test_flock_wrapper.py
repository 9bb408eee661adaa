"""``flock DATA_DIR COMMAND`` lets the command lock the directory, and still admits only one holder."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from replog.errors import Refused
from replog.storage.datadir.lock import LOCK_FILE, DirectoryLock, holder_of

HOLD = """
import os, pathlib, sys
from replog.storage.datadir.lock import DirectoryLock, holder_of
path = pathlib.Path(sys.argv[1])
(path / "other").mkdir()
other = DirectoryLock(path / "other")
assert not holder_of(path)
lock = DirectoryLock(path)
print(os.getpid(), flush=True)
sys.stdin.read()
"""


@pytest.mark.skipif(not shutil.which("flock"), reason="needs flock")
@pytest.mark.parametrize(
    "flag", ["--exclusive", *(pytest.param(one, marks=pytest.mark.slow) for one in ("--close", "--no-fork"))]
)
def test_a_wrapped_process_is_the_only_holder(tmp_path: Path, flag: str) -> None:
    command = ["flock", flag, tmp_path, sys.executable, "-c", HOLD, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as wrapper:
        assert (holder := wrapper.stdout.readline().strip())
        for _ in range(2):
            assert holder_of(tmp_path) == holder
            with pytest.raises(Refused):
                DirectoryLock(tmp_path)
            (tmp_path / LOCK_FILE).unlink()
    DirectoryLock(tmp_path).release()
