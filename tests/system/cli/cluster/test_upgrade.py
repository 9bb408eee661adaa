"""``replog upgrade`` and the blocking client against a real node.

These tests start processes. The others are in ``tests/unit/cli/cluster/test_upgrade.py``.
"""

import sys
from pathlib import Path

import pytest
import trio

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.wire.version_negotiation import RELEASE
from tests.polling import eventually
from tests.unit.apply.accounts import AccountsV2
from tests.unit.cli.conftest import CommandResult
from tests.unit.node.in_process_cluster import running_cluster


@pytest.mark.slow
async def test_an_upgrade_from_the_command_line(tmp_path: Path) -> None:
    async def run(*words: object) -> CommandResult:
        """Run the command in its own process, because the node's log events go to this process's output."""
        command = [sys.executable, "-m", "replog", *map(str, words), "--endpoints", cluster[1].address, "--timeout=30"]
        done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
        return CommandResult(done.returncode, done.stdout.decode(), done.stderr.decode())

    async with running_cluster(tmp_path, count=1, machine=lambda _: AccountsV2()) as cluster:
        await eventually(lambda: cluster[1].node.applier.versions.cluster == NEWEST_CLUSTER_VERSION)
        shown = (await run("upgrade", "status")).out
        assert f"in force: cluster version {NEWEST_CLUSTER_VERSION}, state machine version 1" in shown
        assert [(await run("upgrade", "activate", version)).code for version in (0, 3, 2)] == [2, 4, 0]

        fields = (await run("upgrade", "status", "--json")).fields
        (member,) = fields["members"]
        assert (fields["machine_version"], fields["next_steps"], member["release"]) == (2, [], RELEASE)
        line = "state machine: tests.unit.apply.accounts:AccountsV2 with versions 1 to 2; version 2 in force"
        shown = " ".join((await run("status")).out.split())
        assert line in shown
        assert (await run("status", "--json")).fields["members"][0]["versions"] == member["versions"]
