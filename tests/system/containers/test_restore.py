"""The backup manifest, and the commands of docs/operate/containers.md that restore and recover a cluster."""

import re
import shutil
import textwrap

import attrs
import pytest

from replog import connect
from replog.operations.backup.archive_listing import list_archive
from replog.recipes import Store

from .conftest import Run
from .engine import DEADLINE_S, Engine
from .manifests import ROOT, Container, archiver_pod, backup_pod, compose_containers, maintenance_pod, replica_pod
from .test_deployments import FOUNDERS, create_secrets, endpoints_of, founded, status_of, tls_of, voters, with_variables

pytestmark = [
    pytest.mark.slow,
    pytest.mark.processes,
    pytest.mark.network_namespace,
    pytest.mark.timeout(1200),
]

ARCHIVER = 3
MACHINE = "replog.recipes:Store"


def with_store(container: Container) -> Container:
    return with_variables(container, REPLOG_STATE_MACHINE=MACHINE)


def pods() -> list[Container]:
    archiver = archiver_pod()
    quick_archiver = attrs.evolve(archiver, command=(*archiver.command, "--every", "1"))
    return [*(with_store(replica_pod(ordinal)) for ordinal in FOUNDERS), quick_archiver]


def blocks_under(heading: str) -> list[str]:
    """Return the shell blocks in one section of the page."""
    page = (ROOT / "docs/operate/containers.md").read_text()
    section = page.split(f"\n### {heading}\n")[1].split("\n##")[0]
    return [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?)```", section, re.DOTALL)]


async def run_script(engine: Engine, container: Container, script: str) -> str:
    done = await engine.execute(container, "sh", "-ec", f"cd /\n{script}")
    assert done.returncode == 0, done
    return done.stdout.decode()


async def put(engine: Engine, value: str) -> None:
    async with connect(endpoints_of(engine), tls=tls_of(engine)) as client:
        await client.with_options(timeout=DEADLINE_S).call(Store.kv.put, "key", value)


async def get(engine: Engine) -> object:
    async with connect(endpoints_of(engine), tls=tls_of(engine)) as client:
        return await client.with_options(timeout=DEADLINE_S).call(Store.kv.get, "key")


async def start_new_cluster(engine: Engine, output: str, kept: int) -> None:
    """Follow "Start the new cluster" with the id in ``output``, and keep only one volume."""
    (cluster,) = re.findall(r"^cluster +([0-9a-f]{32})", output, re.MULTILINE)
    for index in FOUNDERS:
        engine.containers[index] = with_variables(
            engine.containers[index], REPLOG_BOOTSTRAP_CLUSTER=cluster, REPLOG_BOOTSTRAP_MAY_FOUND="false"
        )
    if engine.containers[0].secret:
        for name in ("certs", "replog-tls", "replog-admin"):
            shutil.rmtree(engine.folder / name)
        create_secrets(engine)
    engine.wipe(*(index for index in FOUNDERS if index != kept))
    engine.start(*FOUNDERS)
    await voters(engine, FOUNDERS)


async def back_up(engine: Engine) -> None:
    """Start the archiver, and run the daily job."""
    engine.start(ARCHIVER)
    await engine.until((engine.claim("replog-backups") / "log").exists)
    job = backup_pod()
    done = await engine.execute(job, *job.command)
    assert done.returncode == 0, done


async def archived(engine: Engine) -> None:
    """Wait until the archive has every acknowledged write. The archiver receives a slot later than the writer does."""
    statuses = [await status_of(engine, index) for index in FOUNDERS]
    last_slot = max(status.applied_through for status in statuses)

    def has_last_slot() -> bool:
        segments = list_archive(engine.claim("replog-backups") / "log").segments
        return any(segment.facts.last_slot >= last_slot for segment in segments)

    await engine.until(has_last_slot)


@pytest.mark.parametrize("has_archive", [True, pytest.param(False, marks=pytest.mark.long)])
def test_the_stateful_set_is_restored_from_the_backup_volume(run: Run, has_archive: bool) -> None:
    async def scenario(engine: Engine) -> None:
        await founded(engine)
        await put(engine, "in the backup")
        await back_up(engine)
        await put(engine, "in the archive")
        await archived(engine)
        engine.processes[ARCHIVER].terminate()
        assert await engine.exit_code(ARCHIVER) == 0
        engine.kill(*FOUNDERS)

        (backup,) = engine.claim("replog-backups").glob("*.backup")
        (script,) = blocks_under("Restore a backup")
        script = script.replace("FILE", backup.name).rstrip()
        if has_archive:
            script += f" --archive /var/lib/backups/log --state-machine {MACHINE}"
        output = await run_script(engine, maintenance_pod(), script)
        await run_script(engine, maintenance_pod(), blocks_under("Start the new cluster")[0])
        await start_new_cluster(engine, output, kept=0)
        assert await get(engine) == ("in the archive" if has_archive else "in the backup")

        engine.kill(0)  # the Service's name still resolves to this pod first
        await back_up(engine)
        assert len(list(engine.claim("replog-backups").glob("*.backup"))) == 2

    run(pods(), scenario)


async def recover(engine: Engine, shell: Container) -> None:
    """Lose all volumes but that of the second node, and recover in ``shell``."""
    await founded(engine)
    await put(engine, "kept")
    for index in FOUNDERS:
        engine.processes[index].terminate()
        assert await engine.exit_code(index) == 0
    claims = {"data-replog-1": "/var/lib/replog"}
    script = "".join(blocks_under("Recover from a surviving volume"))
    output = await run_script(engine, attrs.evolve(with_store(shell), claims=claims), script)
    await start_new_cluster(engine, output, kept=1)
    assert await get(engine) == "kept"


def test_the_stateful_set_is_recovered_from_one_volume(run: Run) -> None:
    run(pods(), lambda engine: recover(engine, maintenance_pod()))


@pytest.mark.long
def test_the_compose_file_is_recovered_from_one_volume(run: Run) -> None:
    containers = [with_store(container) for container in compose_containers()]
    shell = with_variables(containers[1], TMPDIR="/var/lib/replog")
    run(containers, lambda engine: recover(engine, shell))
