"""Invalid arguments to the embedding functions are rejected at the call, by name.

These tests start processes. The others are in ``tests/unit/node/test_embedding_misuse.py``.
"""

import asyncio
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

import replog
from replog.errors import Unavailable
from tests.unit.node.machines import Ledger
from tests.unit.node.test_embedding_misuse import entered


@pytest.mark.parametrize("path", [None, 7, b"data", "", "a\0b", ["data"]])
def test_an_invalid_path_raises_type_error(path: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Invalid paths raise ``TypeError``. An empty string suggests an unset variable, not the working directory."""
    monkeypatch.chdir(tmp_path)
    with pytest.raises(TypeError, match="path must be a path"):
        replog.format_directory(path, node="n1", members=["n1"], cluster="test")
    if path is not None:  # for local_cluster, None means a temporary directory
        with pytest.raises(TypeError, match="data_dir must be a path"):
            trio.run(entered, replog.local_cluster(state_machine="shop_sm:Shop", data_dir=path))
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "wrong", [{"state_machine": Ledger}, {"state_machine": Ledger()}, {"state_machine": "x"},
              {"state_machine": "__main__:Ledger"}, {"replicas": 0},
              {"replicas": 2.5}, {"replicas": True}, {"replicas": 2**64}, {"base_port": "7101"}, {"base_port": 65_535},
              {"base_port": 0}, {"settings": None}, {"settings": {"bind": None}}, {"settings": {"node": {"a": b"x"}}},
              {"settings": {"node": {"a": float("nan")}}}, {"settings": {"bind": "\ud800"}}],
    ids=lambda wrong: ascii(wrong).partition(" object at ")[0],  # parallel test workers need identical ids
)  # fmt: skip
async def test_local_cluster_rejects_invalid_arguments(tmp_path: Path, wrong: dict[str, Any]) -> None:
    """``local_cluster`` rejects invalid arguments before it starts a process or writes a file."""
    with pytest.raises((TypeError, ValueError), match=next(iter(wrong))):
        async with replog.local_cluster(**{"state_machine": "shop_sm:Shop", "data_dir": tmp_path / "d", **wrong}):
            pass
    assert not (tmp_path / "d").exists()


@pytest.mark.slow
def test_a_state_machine_module_that_starts_a_cluster_on_import_fails(tmp_path: Path) -> None:
    """A state machine module that starts a cluster on import fails with advice.

    Each replica imports that module, so the clusters would otherwise recurse without end.
    """
    (tmp_path / "endless.py").write_text("""
import asyncio, replog
class Machine(replog.StateMachine):
    pass
async def main():
    async with replog.local_cluster(replicas=1, state_machine="endless:Machine"):
        pass
asyncio.run(main())
""")
    done = subprocess.run([sys.executable, "endless.py"], cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert done.returncode == 1
    assert done.stderr.count("last log lines of n1") == 1
    assert """put that under `if __name__ == "__main__":`""" in done.stderr


@pytest.mark.slow
def test_a_local_cluster_in_an_asyncio_program(tmp_path: Path) -> None:
    """A local cluster supports the same operations under asyncio as under trio."""

    async def program() -> None:
        async with replog.local_cluster(replicas=1, state_machine="shop_sm:Shop", data_dir=tmp_path) as cluster:
            assert await cluster.leader() == "n1"
            await cluster.stop("n1")
            await cluster.start("n1")
        for asked in (cluster.leader, cluster.wait_until_serving, partial(cluster.start, "n1")):
            with pytest.raises(Unavailable, match="this cluster was stopped"):  # nothing would stop a node started now
                await asked()

    asyncio.run(program())


@pytest.mark.parametrize("name", ["n9", "1", "", None, 1, b"n1", ["n1"]])
async def test_local_cluster_methods_reject_an_unknown_node(tmp_path: Path, name: Any) -> None:
    """Each method rejects an unknown node with an error that lists the existing nodes."""
    cluster = replog.LocalCluster(tmp_path, {replog.NodeId(1): "127.0.0.1:9"}, "shop_sm:Shop", {})
    for method in (cluster.endpoint, cluster.data_dir, cluster.log_path, cluster.exit_code, cluster.kill):
        with pytest.raises(ValueError, match="there is no such node; the nodes are n1"):
            method(name)
    for begin in (cluster.stop, cluster.start, cluster.wait_ended):
        with pytest.raises(ValueError, match="there is no such node; the nodes are n1"):
            await begin(name)
