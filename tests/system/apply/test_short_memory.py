"""A process that really lacks memory does not take a delta for malformed (L3)."""

import subprocess
import sys

import pytest

from replog.apply.deltas.delta import compress

SHORT_OF_MEMORY = """
import re, resource, sys
from replog.apply.deltas.delta import decompress

data = sys.stdin.buffer.read()
used = 1024 * int(re.search(r"VmData:\\s*(\\d+)", open("/proc/self/status").read())[1])
resource.setrlimit(resource.RLIMIT_DATA, (used + 2**20, resource.RLIM_INFINITY))
try:
    decompress(data, [])
except Exception as error:
    print(type(error).__name__)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_a_real_lack_of_memory_is_no_malformed_delta():
    data = compress(bytearray(6_000_000), [])
    assert subprocess.check_output([sys.executable, "-c", SHORT_OF_MEMORY], input=data) == b"Lacking\n"
