"""Bootstrap mode with real processes, started with the commands and variables of the files in examples/."""

import itertools
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import pytest
import trio

from replog import NodeStatus, connect
from replog.client import ask_status
from replog.errors import NotAllowed, ReplogError
from replog.net.tls.credentials import TLS_OFF, TlsOptions
from replog.operations.pki.ca import Authority
from tests.system.processes.load import ASKED_AT_ONCE, MACHINE, Load
from tests.system.processes.namespaces import PORT, address

from .conftest import Run
from .engine import DEADLINE_S, Engine
from .manifests import Container, admin_pod, compose_containers, health_command, probe, replica_pod

pytestmark = [
    pytest.mark.slow,
    pytest.mark.processes,
    pytest.mark.network_namespace,
    pytest.mark.timeout(1200),
]

FOUNDERS = (0, 1, 2)


def with_variables(container: Container, **variables: str) -> Container:
    return attrs.evolve(container, environment={**container.environment, **variables})


def ledger_pods(count: int) -> list[Container]:
    """Return the StatefulSet's pods with a state machine that counts how often it applies each command."""
    return [with_variables(replica_pod(ordinal), REPLOG_STATE_MACHINE=MACHINE) for ordinal in range(count)]


def create_secrets(engine: Engine) -> None:
    """Create the two Secrets with the keys that docs/operate/containers.md gives them."""
    first, admin = engine.containers[0], admin_pod()
    authority = Authority.found(engine.folder / "certs", first.environment["REPLOG_BOOTSTRAP_CLUSTER"])
    files = {"ca.crt": authority.folder / "ca.crt"}
    for pod in engine.containers:
        folder = authority.issue("node", pod.hostname)
        files |= {f"{pod.hostname}.{kind}": folder / f"tls.{kind}" for kind in ("crt", "key")}
    engine.create_secret("replog-tls", files, first.secret_mode)
    folder = authority.issue("client", "admin")
    engine.create_secret("replog-admin", {path.name: path for path in folder.iterdir()}, admin.secret_mode)


def tls_of(engine: Engine) -> Path | TlsOptions:
    return engine.folder / "certs" / "admin" if engine.containers[0].secret else TLS_OFF


def endpoints_of(engine: Engine) -> list[str]:
    return [f"{engine.ips[index]}:{PORT}" for index in FOUNDERS]


async def status_of(engine: Engine, index: int) -> NodeStatus:
    return await ask_status(f"{engine.ips[index]}:{PORT}", timeout=DEADLINE_S, tls=tls_of(engine))


async def voters(engine: Engine, indexes: Iterable[int]) -> list[str]:
    """Wait until exactly these containers are members, vote and are ready. Return their node ids."""
    found: list[NodeStatus] = []

    async def is_complete() -> bool:
        if {await engine.get(index, *probe("readinessProbe")) for index in indexes} != {200}:
            return False
        try:
            found[:] = [await status_of(engine, index) for index in indexes]
        except ReplogError:
            return False
        nodes = {status.node for status in found}
        return all(status.is_voting and {*status.voters} == nodes and not status.learners for status in found)

    await engine.until(is_complete)
    return [status.node for status in found]


async def founded(engine: Engine) -> None:
    if engine.containers[0].secret:
        create_secrets(engine)
    engine.start(*FOUNDERS)
    assert await voters(engine, FOUNDERS) == ["n1", "n2", "n3"]


@asynccontextmanager
async def loaded(engine: Engine) -> AsyncIterator[Load]:
    """Submit commands during the block. No call may fail, and every running node must have applied each one once."""
    async with connect(endpoints_of(engine), tls=tls_of(engine)) as client:
        load = Load(client)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(load.run_caller, "load")
            await load.goes_on(20)
            yield load
            await load.goes_on(20)
            nursery.cancel_scope.cancel()
        slot = (await client.submit(b"last", timeout=DEADLINE_S)).slot
    assert not load.errors
    for index in engine.processes:
        async with connect([f"{engine.ips[index]}:{PORT}"], tls=tls_of(engine)) as client:
            for first in range(0, len(load.acknowledged), ASKED_AT_ONCE):
                asked = b" ".join(load.acknowledged[first : first + ASKED_AT_ONCE])
                counts = await client.query(asked, consistency="stale", min_slot=slot, timeout=DEADLINE_S)
                assert set(counts.split()) == {b"1"}


async def operate(engine: Engine, *words: str) -> str:
    done = await engine.execute(admin_pod(), "replog", *words)
    assert done.returncode == 0, done
    return done.stdout.decode()


def test_the_compose_file_bootstraps_a_cluster_and_survives_a_restart(run: Run) -> None:
    async def scenario(engine: Engine) -> None:
        engine.start(2)
        await engine.logged(2, "bootstrap_waiting", "needs every founder")
        assert (await engine.execute(2, *health_command())).returncode == 1
        engine.start(0, 1)
        await voters(engine, FOUNDERS)
        assert (await engine.execute(2, *health_command())).returncode == 0
        before = await status_of(engine, 0)
        engine.processes[0].terminate()
        assert await engine.exit_code(0) == 0
        engine.start(0)
        assert await voters(engine, FOUNDERS) == ["n1", "n2", "n3"]
        assert (await status_of(engine, 0)).incarnation == before.incarnation
        assert before.versions.cluster_version == before.versions.cluster_max
        assert b"3 of 3 voters up" in (await engine.execute(0, "replog", "status", "--timeout", "60")).stdout

    run(compose_containers(), scenario)


def test_the_stateful_set_bootstraps_a_cluster_with_its_probes(run: Run) -> None:
    async def scenario(engine: Engine) -> None:
        create_secrets(engine)
        engine.start(1, 2)
        await engine.logged(1, "bootstrap_waiting", "needs every founder")
        codes = [await engine.get(1, *probe(kind)) for kind in ("startupProbe", "livenessProbe", "readinessProbe")]
        assert codes == [200, 200, 503]
        engine.start(0)
        assert await voters(engine, FOUNDERS) == ["n1", "n2", "n3"]
        assert "voters n1, n2, n3" in await operate(engine, "member", "list", "--timeout", "60")
        async with connect(endpoints_of(engine), tls=engine.folder / "certs" / "replog-0") as client:
            with pytest.raises(NotAllowed, match="only the members with the label replog-0"):
                await client.change_members(["n1", "n2"], timeout=DEADLINE_S)

    run([replica_pod(ordinal) for ordinal in FOUNDERS], scenario)


def test_a_leader_wiped_under_load_rejoins_as_a_voter_with_a_new_id(run: Run) -> None:
    async def scenario(engine: Engine) -> None:
        await founded(engine)
        async with loaded(engine):
            victim = int(((await status_of(engine, 0)).leader or "n1")[1:]) - 1
            engine.kill(victim)
            engine.wipe(victim)
            engine.move(victim, 50)
            engine.start(victim)
            assert (await voters(engine, FOUNDERS))[victim] not in ("n1", "n2", "n3")

    run(ledger_pods(3), scenario)


@pytest.mark.long
@pytest.mark.parametrize("order", list(itertools.permutations(FOUNDERS)), ids=str)
def test_founders_start_in_any_order(run: Run, order: tuple[int, int, int]) -> None:
    async def scenario(engine: Engine) -> None:
        for index in order[:2]:
            engine.start(index)
            await engine.logged(index, "bootstrap_waiting")
        engine.kill(order[0])
        engine.start(order[2])
        await engine.logged(order[2], "bootstrap_waiting")
        assert not list(engine.folder.glob("volume-*/data/identity"))
        engine.start(order[0])
        assert await voters(engine, FOUNDERS) == ["n1", "n2", "n3"]

    run(compose_containers(), scenario)


@pytest.mark.long
def test_two_lost_volumes_wait_for_an_operator(run: Run) -> None:
    async def scenario(engine: Engine) -> None:
        await founded(engine)
        async with loaded(engine):
            pass
        engine.kill(0, 1, 2)
        kept = engine.volume(1).rename(engine.folder / "kept")
        engine.wipe(0)
        engine.start(0, 1)
        await engine.logged(0, "bootstrap_waiting", "needs every founder")
        engine.start(2)
        for index in (0, 1):
            await engine.logged(index, "bootstrap_waiting", "needs a quorum")
            assert await engine.get(index, *probe("readinessProbe")) == 503

        engine.kill(2)  # now the last volume fails to mount too
        last = engine.volume(2).rename(engine.folder / "last")
        engine.start(2)
        await engine.logged(
            2, "bootstrap_waiting", "has existed before, but no member answers (every founder is empty)"
        )
        assert not list(engine.folder.glob("volume-*/data/identity"))

        engine.kill(1, 2)
        engine.wipe(1, 2)
        kept.rename(engine.volume(1))
        last.rename(engine.volume(2))
        engine.start(1, 2)
        assert await voters(engine, FOUNDERS) == ["n4", "n2", "n3"]
        async with connect(endpoints_of(engine), tls=tls_of(engine)) as client:
            assert await client.query(b"last", timeout=DEADLINE_S) == b"1"

    run(ledger_pods(3), scenario)


@pytest.mark.long
@pytest.mark.parametrize("has_names", [True, False], ids=["host-names", "ip-addresses"])
def test_the_cluster_recovers_after_every_ip_address_changes(run: Run, has_names: bool) -> None:
    def pods(first: int) -> list[Container]:
        founders = ",".join(f"replog-{index}={address(first + index)}:{PORT}" for index in FOUNDERS)
        return [pod if has_names else with_variables(pod, REPLOG_BOOTSTRAP_FOUNDERS=founders) for pod in ledger_pods(3)]

    async def is_recorded(engine: Engine) -> bool:
        return list((await status_of(engine, 0)).members.values()) == endpoints_of(engine)

    async def scenario(engine: Engine) -> None:
        await founded(engine)
        engine.kill(*FOUNDERS)
        engine.containers = pods(21)
        for index in FOUNDERS:
            engine.move(index, 21 + index)
        engine.start(*FOUNDERS)
        assert await voters(engine, FOUNDERS) == ["n1", "n2", "n3"]
        if not has_names:
            await engine.until(lambda: is_recorded(engine))
        async with loaded(engine):
            pass

    run(pods(1), scenario)


@pytest.mark.long
def test_scaling_from_three_to_five_and_back(run: Run) -> None:
    async def scenario(engine: Engine) -> None:
        await founded(engine)
        async with loaded(engine):
            engine.start(3, 4)
            await voters(engine, range(5))
            for index in (4, 3):
                await operate(engine, "member", "remove", f"replog-{index}")
                assert await engine.exit_code(index) == 4
            engine.start(3)
            assert await engine.exit_code(3) == 4
            engine.wipe(4)
            engine.start(4)
            await engine.logged(4, "bootstrap_waiting", "an operator removed replog-4")
            assert await voters(engine, FOUNDERS) == ["n1", "n2", "n3"]
            await operate(engine, "member", "add", f"{engine.containers[4].names[1]}:{PORT}", "--label", "replog-4")
            await voters(engine, (*FOUNDERS, 4))

    run(ledger_pods(5), scenario)


@pytest.mark.long
def test_empty_founders_do_not_bootstrap_while_another_member_exists(run: Run) -> None:
    async def scenario(engine: Engine) -> None:
        await founded(engine)
        engine.start(3)
        await voters(engine, range(4))
        engine.kill(*FOUNDERS)
        engine.wipe(*FOUNDERS)
        engine.start(*FOUNDERS)
        for index in FOUNDERS:
            await engine.logged(index, "bootstrap_waiting", "has existed before, but no member answers (every founder")
        assert list(engine.folder.glob("volume-*/data/identity")) == [engine.volume(3) / "data" / "identity"]

    run(ledger_pods(4), scenario)
