"""An address that leads to a node of an older cluster with the same name stops neither cluster."""

from contextlib import AsyncExitStack, suppress
from functools import partial

import pytest
import trio

import replog
from replog.cli.cluster import join, member
from replog.node.disk_guards.wiped_disk_detector import WipedDiskDetector
from replog.operations.joining import join_directory
from tests.polling import eventually
from tests.ports import reserved_ports

from .in_process_cluster import DEADLINE_S
from .machines import Ledger

pytestmark = pytest.mark.slow


def opened(directory, **settings):
    config = replog.ReplicaConfig(data_dir=directory, **settings)
    return replog.open_replica(config, Ledger(), options=replog.ClientOptions(timeout_s=DEADLINE_S))


async def forward(target, near):
    async def pump(source, sink, scope):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await sink.send_all(data)
        scope.cancel()

    async with await trio.open_tcp_stream("127.0.0.1", target) as far, trio.open_nursery() as nursery:
        nursery.start_soon(pump, near, far, nursery.cancel_scope)
        nursery.start_soon(pump, far, near, nursery.cancel_scope)


@pytest.mark.parametrize("way", ["join", "join before the first write", "add", "set-address", "stale name"])
async def test_both_clusters_go_on(tmp_path, monkeypatch, capsys, way):
    claims, on_answered = [], WipedDiskDetector.on_answered

    def record(detector, event, now_s):
        on_answered(detector, event, now_s)
        if event.incarnation not in (b"", detector._replica.local_state.incarnation):
            claims.append((detector._replica.node, event.is_stranger))

    monkeypatch.setattr(WipedDiskDetector, "on_answered", record)
    ports = reserved_ports(6)
    old_n1, old_n3, old_n4, *addresses = (f"127.0.0.1:{port}" for port in ports)
    members = dict(zip(("n1", "n2", "n3"), addresses, strict=True))
    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        for name in ("n1", "n3"):
            replog.format_directory(
                tmp_path / f"old-{name}", node=name, members={"n1": old_n1, "n3": old_n3}, cluster="a"
            )
        old, _ = [await stack.enter_async_context(opened(tmp_path / f"old-{name}")) for name in ("n1", "n3")]
        await old.submit(b"a")
        async with replog.connect([old_n1]) as admin:
            await join_directory(admin, tmp_path / "old-n4", old_n4, timeout_s=DEADLINE_S)
        learner = await stack.enter_async_context(opened(tmp_path / "old-n4", members={"n1": old_n1, "n4": old_n4}))
        await eventually(lambda: learner.status().genesis and "n1" in learner.status().met)

        for name in members:
            replog.format_directory(tmp_path / name, node=name, members=members, cluster="a")
        n1, n2 = [await stack.enter_async_context(opened(tmp_path / name)) for name in ("n1", "n2")]
        async with opened(tmp_path / "n3"):
            await eventually(lambda: all("n3" in one.status().met for one in (n1, n2)))
            if "before" not in way:
                await n1.submit(b"a")
                await eventually(lambda: n2.status().genesis)

        options = {"endpoints": tuple(addresses[:2]), "timeout": DEADLINE_S}
        if way == "stale name":
            await nursery.start(partial(trio.serve_tcp, partial(forward, ports[1]), ports[5], host="127.0.0.1"))
        else:
            joining = partial(join.join, tmp_path / "n4", address=old_n4, learner=True)
            commands = {"add": partial(member.add, old_n4), "set-address": partial(member.set_address, f"n3={old_n3}")}
            await trio.to_thread.run_sync(partial(commands.get(way, joining), **options))
            assert "of another cluster answers at" in capsys.readouterr().err

        await eventually(lambda: (1, way != "add") in claims)  # only `member add` records no directory
        assert all(one.status().is_voting for one in (n1, n2, old))
        await n1.submit(b"a")
        await old.submit(b"a")
        nursery.cancel_scope.cancel()
