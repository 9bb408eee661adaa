"""However new code reaches a node, a reply that a client got stays true."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

import replog
from replog.client import ask_status
from tests.unit.apply.projects import Layout, compiled, distribution, imported, rewrite, write, zipped

from .test_deploys import PATIENT, SETTINGS, until_code_is

pytestmark = [pytest.mark.slow, pytest.mark.processes]

BANK = """
import replog
import taxes

class Bank(replog.StateMachine):
    def apply(self, state, command):
        total = b"%d" % (int(command.payload) * (100 + taxes.RATE) // 100)
        state.put(b"total", total)
        return total

    def query(self, state, query):
        return state.get(b"total")
"""


def release(directory: Path, rate: int) -> Path:
    """Write what ``pip install .`` leaves for a project with two packages."""
    project = {"bank/__init__.py": BANK, "taxes/__init__.py": f"RATE = {rate}\n"}
    return write(directory, distribution("app", "0.1.0", project)) / "site-packages"


@pytest.mark.parametrize(
    "layout",
    [Path, *(pytest.param(one, marks=pytest.mark.long) for one in (zipped, partial(compiled, is_reproducible=True)))],
    ids=["installed", "zip", "pyc"],
)
async def test_a_change_in_a_second_package_is_guarded(
    tmp_path: Path, layout: Layout, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(layout(release(tmp_path / "old", 10)))
    async with (
        replog.local_cluster(state_machine="bank:Bank", data_dir=tmp_path / "data", settings=SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        await until_code_is(cluster, "n1", is_guarded=False)
        await cluster.stop("n3", timeout_s=60)
        monkeypatch.syspath_prepend(layout(release(tmp_path / "new", 20)))
        await cluster.start("n3", timeout_s=60)
        await until_code_is(cluster, "n1", is_guarded=True)
        await client.transfer_leadership("n3")
        assert (await client.submit(b"100")).reply == b"110"
        await cluster.stop("n3", timeout_s=60)
        assert await client.query(b"") == b"110"


async def test_a_host_that_imported_the_old_code_is_guarded(tmp_path: Path) -> None:
    code, data = release(tmp_path, 10), tmp_path / "data"
    with imported(code) as bank:
        rewrite(code / "taxes/__init__.py", "RATE = 20\n")
        async with (
            replog.local_cluster(state_machine="bank:Bank", data_dir=data, settings=SETTINGS) as cluster,
            cluster.client(options=PATIENT) as client,
        ):
            await until_code_is(cluster, "n1", is_guarded=False)
            await cluster.stop("n3", timeout_s=60)
            async with replog.open_replica(data / "n3.toml", bank.Bank(), options=PATIENT):
                assert (await ask_status(cluster.endpoint("n3"), timeout=30)).versions.code.startswith("unsure-")
                await until_code_is(cluster, "n1", is_guarded=True)
                await client.transfer_leadership("n3")
                assert (await client.submit(b"100")).reply == b"120"
            assert await client.query(b"") == b"120"
