"""Embedded replicas in bootstrap mode, in one process."""

import asyncio
import shutil
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import pytest
import trio
from structlog.testing import capture_logs

import replog
from replog import blocking
from replog.storage.datadir.bootstrap_marker import open_candidate
from tests.certificates import DAY, cluster_certificates, forge
from tests.polling import eventually
from tests.ports import reserved_ports
from tests.system.processes.ledger_machine import Ledger

DEADLINE_S = 120.0
LABELS = ("web-0", "web-1", "web-2")


def configs(folder: Path, labels: tuple[str, ...] = LABELS) -> list[replog.ReplicaConfig]:
    founders = [f"{label}=127.0.0.1:{port}" for label, port in zip(labels, reserved_ports(len(labels)), strict=True)]
    return [
        replog.ReplicaConfig(
            data_dir=folder / label,
            bootstrap=replog.BootstrapOptions(cluster="shop", founders=founders, label=label, founding_delay_s=0),
        )
        for label in labels
    ]


@asynccontextmanager
async def running(*settings: replog.ReplicaConfig) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        for config in settings:
            nursery.start_soon(replog.run_replica, config, Ledger())
        yield
        nursery.cancel_scope.cancel()


async def until_replaced(replica: replog.EmbeddedReplica, node: str) -> replog.Members:
    with trio.fail_after(DEADLINE_S):
        while node in (members := await replica.members(timeout=DEADLINE_S)).voters:  # noqa: ASYNC110
            await trio.sleep(0.1)
    return members


@pytest.mark.slow
@pytest.mark.parametrize("was_initialised", [False, True], ids=["founded", "formatted-by-init"])
async def test_a_replica_with_a_lost_directory_replaces_its_old_member(tmp_path: Path, was_initialised: bool) -> None:
    first, *others = configs(tmp_path)
    for number, config in enumerate([first, *others] if was_initialised else [], 1):
        replog.format_directory(config.data_dir, node=f"n{number}", members=["n1", "n2", "n3"], cluster="shop")
    async with running(*others):
        async with replog.open_replica(first, Ledger()) as replica:
            await replica.submit(b"kept", timeout=DEADLINE_S)
        assert not (first.data_dir / "candidate").exists()
        shutil.rmtree(first.data_dir)
        async with replog.open_replica(first, Ledger()) as replica:
            members = await until_replaced(replica, "n1")
            assert (len(members.voters), members.learners) == (3, ())
            assert await replica.query(b"kept", timeout=DEADLINE_S) == b"1"


@pytest.mark.slow
def test_a_sole_asyncio_founder_starts_resumes_and_refuses_foreign_data(tmp_path: Path) -> None:
    (config,) = configs(tmp_path, ("only",))

    async def count(config: replog.ReplicaConfig) -> bytes:
        async with replog.open_replica(config, Ledger()) as replica:
            return (await replica.submit(b"again", timeout=DEADLINE_S)).reply

    assert [asyncio.run(count(config)), asyncio.run(count(config))] == [b"1", b"2"]
    for changes, message in [
        ({"cluster": "other"}, "belongs to cluster"),
        ({"label": "x", "address": "x:1"}, "another label"),
    ]:
        with pytest.raises(replog.ConfigError, match=message):
            asyncio.run(count(attrs.evolve(config, bootstrap=attrs.evolve(config.bootstrap, **changes))))


async def test_a_waiting_node_tells_commands_why_and_can_be_cancelled(tmp_path: Path) -> None:
    first, *_ = configs(tmp_path)
    async with running(first):
        problem = ""
        with trio.fail_after(DEADLINE_S):
            while "web-1 at 127.0.0.1" not in problem:
                await trio.sleep(0.05)
                with pytest.raises(replog.ReplogError) as raised:
                    await replog.client.ask_status(first.bootstrap.own_address)
                problem = str(raised.value)
    assert sorted(path.name for path in first.data_dir.iterdir()) == ["candidate", "lock"]


async def test_an_empty_node_needs_a_certificate_for_its_label(tmp_path: Path) -> None:
    first, *_ = configs(tmp_path)
    tls = replog.TlsOptions.in_folder(cluster_certificates(tmp_path / "certs", "shop") / "n1")
    with pytest.raises(replog.ConfigError, match="replog cert node DIR web-0"):
        await replog.run_replica(attrs.evolve(first, tls=tls), Ledger())


@pytest.mark.parametrize("is_listening", [False, True], ids=["at-once", "while-waiting"])
def test_an_interrupt_stops_a_blocking_replica_that_waits_for_the_other_founders(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_listening: bool
) -> None:
    first, *_ = configs(tmp_path)
    has_locked, is_interrupted = threading.Event(), threading.Event()

    async def wait_for_founders(_start: object) -> None:
        has_locked.set()
        await trio.sleep_forever()

    def interrupted_start(runner: blocking._Runner) -> None:
        runner._thread.start()
        assert not is_listening or has_locked.wait(DEADLINE_S)
        raise KeyboardInterrupt

    def embed() -> None:
        try:
            with blocking.open_replica(first, Ledger()):
                pass
        except KeyboardInterrupt:
            is_interrupted.set()

    monkeypatch.setattr("replog.operations.bootstrap.blank_start.BlankStart.run", wait_for_founders)
    monkeypatch.setattr(blocking._Runner, "start", interrupted_start)
    threading.Thread(target=embed, daemon=True).start()
    assert is_interrupted.wait(DEADLINE_S)
    with open_candidate(first.data_dir, LABELS[0]):  # The directory lock is free.
        pass


@pytest.mark.slow
async def test_a_waiting_founder_warns_of_its_overdue_certificate(tmp_path: Path) -> None:
    folder = cluster_certificates(tmp_path / "certificates", "shop", nodes=0)
    own = forge(folder, "web-0", "replog://shop/node/web-0", valid_from=-90 * DAY)
    with capture_logs() as lines:
        async with running(attrs.evolve(configs(tmp_path)[0], tls=replog.TlsOptions.in_folder(own))):
            await eventually(lambda: any(line["event"] == "bootstrap_waiting" for line in lines))
    assert [line["holder"] for line in lines if line["event"] == "certificate_expires"] == ["node/web-0"]
