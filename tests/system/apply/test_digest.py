"""Which inputs change the running digest, and which do not.

These tests start processes. The others are in ``tests/unit/apply/test_digest.py``.
"""

import subprocess
import sys

import pytest


@pytest.mark.parametrize("call", ["fold()", "close(7)"])
def test_large_writes_without_memory_raise_memory_error_and_do_not_crash(call: str) -> None:
    """Running out of memory raises a ``MemoryError`` that the node can report, and does not cause a SIGSEGV."""
    program = f"""
import resource
from replog.apply.digest import RunningDigest
digest = RunningDigest(b"before")
digest.writes.append((b"k", bytes(2**26)))
with open("/proc/self/statm") as file:
    used = int(file.read().split()[0]) * resource.getpagesize()
resource.setrlimit(resource.RLIMIT_AS, (used + 2**22, -1))
try:
    digest.{call}
except MemoryError:
    print("told")
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (0, "told\n"), done.stderr
