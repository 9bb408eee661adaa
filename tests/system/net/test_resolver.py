"""DNS lookups that are slow, failing or concurrent, and the cache that outlasts them.

These tests start processes. The others are in ``tests/unit/net/test_resolver.py``.
"""

import subprocess
import sys

import pytest


@pytest.mark.slow
def test_a_hung_lookup_does_not_block_interpreter_exit() -> None:
    """A hung lookup thread does not keep the interpreter from exiting."""
    program = """
import socket, threading, trio, replog
socket.getaddrinfo = lambda *_, **__: threading.Event().wait()
async def main():
    async with replog.connect(["slow.name.test:9"]) as client:
        await client.submit(b"x", timeout=0.1)
try:
    trio.run(main)
except replog.Unavailable as error:
    print(error)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    assert "slow.name.test:9" in done.stdout
