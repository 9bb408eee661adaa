"""Embedded replicas on real data directories, and clients in each kind of program.

These tests start processes. The others are in ``tests/unit/node/test_embedding.py``.
"""

import os
import subprocess
import sys
from pathlib import Path

import attrs
import pytest
import trio

import replog
from replog.errors import Refused
from tests.unit.node.machines import Ledger
from tests.unit.node.test_embedding import formatted, opened

pytestmark = pytest.mark.slow


async def test_a_second_open_of_the_data_directory_is_refused(tmp_path: Path, unused_ports: list[int]) -> None:
    """A second open of the directory is refused, in this process or another, and the first replica keeps running."""
    config = formatted(tmp_path, 1, unused_ports[:1])
    elsewhere = attrs.evolve(config, bind=f"127.0.0.1:{unused_ports[1]}")
    async with replog.open_replica(config, Ledger()) as replica:
        with pytest.raises(Refused):
            await opened(elsewhere)
        program = (
            "import sys; from replog.storage.datadir.layout import open_directory as o; from pathlib import Path as P; "
        )
        done = await trio.run_process(
            [sys.executable, "-c", program + "o(P(sys.argv[1]))", str(config.data_dir)],
            check=False,
            capture_stderr=True,
        )
        assert done.returncode != 0
        assert f"process (id {os.getpid()})".encode() in done.stderr
        assert (await replica.submit(b"a")).reply == b"1"


def test_importing_the_client_does_not_import_the_server() -> None:
    """A program that uses only the client does not load ``lmdb``."""
    program = "import sys, replog, replog.blocking; replog.connect; print('lmdb' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "False"
