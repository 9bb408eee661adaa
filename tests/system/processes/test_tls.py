"""Real clusters enable TLS, disable it and replace their CA while they keep serving."""

import json
import shutil
import signal
from pathlib import Path

import pytest
import trio
from attrs import evolve

from replog import LocalCluster, TlsOptions, connect, local_cluster
from replog.errors import Unavailable
from replog.operations.pki.ca import Authority

from .load import DEADLINE_S, MACHINE, check, load, node_log_lines

pytestmark = pytest.mark.processes


async def restart_with(cluster: LocalCluster, mode: str) -> None:
    """Do a rolling restart that sets each node's TLS mode."""
    for name in cluster.nodes:
        path = cluster.folder / f"{name}.toml"
        lines = path.read_text().splitlines()
        path.write_text("\n".join(f'"mode" = "{mode}"' if line.startswith('"mode"') else line for line in lines))
        await cluster.stop(name)
        await cluster.start(name)


@pytest.mark.long
async def test_a_cluster_is_switched_to_tls_and_back(tmp_path: Path) -> None:
    """Rolling restarts through ``accept-both`` enable and disable TLS without a failed call.

    While TLS is required, the nodes reject plaintext clients.
    """
    settings = {"tls": {"mode": "off"}}
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path, tls=True, settings=settings) as cluster:
        plain, secured = cluster.tls, evolve(cluster.tls, mode="required")
        cluster.tls = evolve(cluster.tls, mode="accept-both")  # the load's client keeps this mode throughout
        async with load(cluster) as the_load:
            cluster.tls = plain
            await restart_with(cluster, "accept-both")
            cluster.tls = secured
            await restart_with(cluster, "required")
            await the_load.goes_on()
            with pytest.raises(Unavailable, match="requires TLS"):
                async with connect(cluster.endpoints, tls=plain) as client:
                    await client.query(b"total", timeout=0.5)
            await restart_with(cluster, "accept-both")
            cluster.tls = plain
            await restart_with(cluster, "off")
            await the_load.goes_on()
        await check(cluster, the_load)


async def reload_certificates(cluster: LocalCluster, times: int) -> None:
    """Send SIGHUP to each node, and wait until it has logged ``times`` certificate reloads in total."""
    for name in cluster.nodes:
        cluster.kill(name, signal.SIGHUP)
        with trio.fail_after(DEADLINE_S):
            while sum(line["event"] == "certificates_renewed" for line in node_log_lines(cluster, name)) < times:  # noqa: ASYNC110
                await trio.sleep(0.02)


@pytest.mark.slow
async def test_the_ca_is_rotated_under_load(tmp_path: Path) -> None:
    """Rotating the CA needs no restart and fails no call. Afterwards, a client of the old CA cannot connect."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path, tls=True) as cluster:
        pids = dict(cluster.pids)
        authority = Authority(cluster.folder / "certificates")
        old = shutil.copytree(authority.folder / "admin", tmp_path / "old")
        async with load(cluster) as the_load:
            authority.begin_replacement()
            await reload_certificates(cluster, 1)
            authority.issue("client", "admin")
            for name in cluster.nodes:
                authority.issue("node", name)
            await reload_certificates(cluster, 2)
            authority.retire()
            await reload_certificates(cluster, 3)
            await the_load.goes_on()
            with pytest.raises(Unavailable, match="authority"):
                async with connect(cluster.endpoints, tls=TlsOptions.in_folder(old)) as client:
                    await client.query(b"total", timeout=5)  # long enough for a handshake with a busy node
        assert dict(cluster.pids) == pids
        await check(cluster, the_load)
        assert json.dumps("tls_reload_failed") not in json.dumps(
            [node_log_lines(cluster, name) for name in cluster.nodes]
        )
