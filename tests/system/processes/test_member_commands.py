"""The output and exit codes of ``replog member`` and ``replog join`` against real processes."""

import shutil
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from replog import LocalCluster, local_cluster
from replog.config import config_from_environment
from replog.errors import ChangeRefused
from replog.operations.joining.membership_changes import adding, removing, submit_change
from replog.storage.datadir.layout import IDENTITY_FILE
from replog.storage.log.records import PROMISE_KEY
from tests.polling import eventually
from tests.ports import reserved_ports
from tests.unit.cli.conftest import CommandResult, Replog
from tests.unit.cli.conftest import replog as replog
from tests.unit.storage.log.test_corruption import flip, tamper

from .load import DEADLINE_S, MACHINE, STABLE_LEADER

pytestmark = [pytest.mark.slow, pytest.mark.processes]

stable_cluster = partial(local_cluster, state_machine=MACHINE, settings=STABLE_LEADER)
"""During an election, a command may time out or report another problem than the one under test."""


class Operator:
    """Runs ``replog`` commands against the cluster's endpoints, each in a thread of this process."""

    def __init__(self, cluster: LocalCluster, replog: Replog) -> None:
        self._endpoints = ",".join(cluster.endpoints)
        self._replog = replog

    async def __call__(self, *words: str) -> CommandResult:
        with trio.fail_after(DEADLINE_S):
            return await trio.to_thread.run_sync(self._replog, *words, "--endpoints", self._endpoints)

    async def kill_when(self, holds: Callable[[], bool], *words: str) -> None:
        """Run a command in a subprocess, and kill it as soon as ``holds()`` is true."""
        command = [sys.executable, "-m", "replog", *words, "--endpoints", self._endpoints]
        process = await trio.lowlevel.open_process(command)
        await eventually(holds, deadline_s=DEADLINE_S, interval_s=0.001)
        process.kill()
        await process.wait()

    async def fields(self, *words: str) -> dict[str, Any]:
        """Run a command with ``--json``, assert that it succeeds, and return its output."""
        done = await self(*words, "--json")
        assert done.code == 0, done
        return done.fields


async def test_member_commands_replace_a_voter_with_a_learner(tmp_path: Path, replog: Replog) -> None:
    """A learner replaces a voter. A dry run changes nothing, and a repeated command succeeds without a new change."""
    async with stable_cluster(data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        listed = await operator.fields("member", "list")
        assert (listed["version"], listed["voters"], listed["next_node"]) == (1, ["n1", "n2", "n3"], "n4")
        assert await cluster.join(is_learner=True) == "n4"
        assert (await operator.fields("member", "wait", "n4"))["node"] == "n4"
        tried = await operator.fields("member", "promote", "n4", "--dry-run")
        assert (tried["is_dry_run"], tried["quorum"], tried["failures_survived"]) == (True, 3, 1)
        assert (await operator.fields("member", "list"))["version"] == 2
        done = await operator("member", "replace", "n3", "n4")
        assert done.code == 0, done
        assert done.out.splitlines() == [
            "version 3: voters n1, n2, n4 (quorum 2, 1 may be lost)",
            "n3 may be stopped and wiped.",
        ]
        assert (await operator.fields("member", "replace", "n3", "n4"))["version"] == 3
        done = await operator("member", "list")
        assert done.code == 0, done
        assert [line.split()[:2] for line in done.out.splitlines()[2:]] == [
            ["n1", "voter"],
            ["n2", "voter"],
            ["n4", "voter"],
            ["removed:", "n3,"],
        ]


async def test_a_refused_change_has_an_exit_code_and_a_message(tmp_path: Path, replog: Replog) -> None:
    """A refused change exits with 4 and invalid arguments exit with 2. Neither changes the membership."""
    async with stable_cluster(data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        calls = [
            (["remove", "n3", "--if-version", "7"], 4, "version 1, not 7"),
            (
                ["add", f"n4={cluster.endpoint('n1').replace('127.0.0.1', 'localhost')}"],
                4,
                "n1 already answers at localhost",
            ),
            (["promote", "n4"], 2, "n4 is not a member"),
            (["promote"], 2, "name a learner to promote"),
            (["replace", "n1", "n2"], 2, "because it is already a voter"),
            (["remove", "n9"], 2, "n9 is not a member"),
            (["set-address", "10.0.0.1:7101"], 2, "has no node name"),
            (["add", "n4=nowhere"], 2, "not host:port"),
        ]
        for words, wanted, sentence in calls:
            patience = ["--timeout", "2"] if words[0] == "promote" else []
            done = await operator("member", *words, *patience, *(["--dry-run"] if patience else []))
            assert (done.code, sentence in done.err) == (wanted, True), (words, done)
        assert (await operator.fields("member", "list"))["version"] == 1


async def test_a_removal_that_would_lose_the_quorum_is_refused(tmp_path: Path, replog: Replog) -> None:
    """A removal that would leave no quorum is refused, even as a dry run. Removing the dead node is allowed."""
    async with stable_cluster(data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        leader = await cluster.leader()
        dead, other = [name for name in cluster.nodes if name != leader]
        cluster.kill(dead)
        await cluster.wait_ended(dead)  # until the process exits, the leader still considers it up
        for words in (("--dry-run",), ("--timeout", "3")):
            done = await operator("member", "remove", other, *words)
            assert (done.code, "1 of the new voters can vote now, and a quorum needs 2" in done.err) == (4, True), done
        assert (await operator.fields("member", "remove", dead))["voters"] == sorted([leader, other])
        status = (await operator("status", "--json")).fields
        assert (status["verdict"], status["membership"]["may_wipe_removed"]) == ("healthy", True)


async def test_concurrent_membership_changes_all_succeed(tmp_path: Path) -> None:
    """Concurrent changes all succeed, each based on the latest membership. A stale ``if_version`` is refused."""
    async with local_cluster(state_machine=MACHINE, replicas=1, data_dir=tmp_path) as cluster:
        addresses = [f"127.0.0.1:{port}" for port in reserved_ports(4)]

        async def add(address: str) -> None:
            async with cluster.client() as client:
                await submit_change(client, adding("", address), timeout_s=DEADLINE_S)

        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(add, address)
        async with cluster.client() as client:
            members = await client.members()
            assert {members.addresses[name] for name in members.learners} == set(addresses)
            with pytest.raises(ChangeRefused, match="version 5, not 3"):
                await submit_change(client, removing("n2"), timeout_s=DEADLINE_S, if_version=3)


async def test_repeating_join_resumes_it(tmp_path: Path, replog: Replog) -> None:
    """Repeating ``replog join`` resumes it at each step, from an empty directory to replacing a voter."""
    async with stable_cluster(data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        address = f"127.0.0.1:{reserved_ports(1)[0]}"
        mistyped = f"127.0.0.1:{reserved_ports(1)[0]}"
        await operator.fields("join", str(tmp_path / "new"), "--address", mistyped, "--learner")
        words = ("join", str(tmp_path / "new"), "--address", address)
        first = await operator.fields(*words, "--learner")
        assert (first["node"], first["version"], first["is_voter"], first["address"]) == ("n4", 3, False, address)
        done = await operator(*words, "--replace", "n3", "--timeout", "5")
        assert (done.code, f"does not answer at {address} (connection refused)" in done.err) == (3, True), done.err
        assert f'n4 = "{address}"' in done.err
        assert "n4 stays a learner; to undo that, run `replog member remove n4 --endpoints 127." in done.err
        config = (tmp_path / "n1.toml").read_text().replace(str(cluster.data_dir("n1")), str(tmp_path / "new"))
        (tmp_path / "new.toml").write_text(f'{config}n4 = "{address}"\n')
        async with trio.open_nursery() as nursery:
            serving = [sys.executable, "-m", "replog", "serve", "--config", str(tmp_path / "new.toml")]
            await nursery.start(partial(trio.run_process, serving))
            voting = await operator.fields(*words, "--replace", "n3")
            assert (voting["is_voter"], voting["version"], voting["gone"]) == (True, 4, ["n3"])
            assert voting["incarnation"] == first["incarnation"]
            assert (await operator.fields(*words, "--replace", "n3"))["version"] == 4
            assert (await operator.fields("member", "list"))["voters"] == ["n1", "n2", "n4"]
            late = await operator("join", str(tmp_path / "newer"), "--address", mistyped, "--replace", "n3")
            assert (late.code, "cannot replace n3: it is no longer" in late.err) == (2, True), late
            assert not (tmp_path / "newer").exists()
            nursery.cancel_scope.cancel()


async def test_a_killed_member_command_can_be_repeated_safely(tmp_path: Path, replog: Replog) -> None:
    """A command that was killed midway can be repeated without applying its change twice.

    ``join`` is killed after it has formatted the directory, and ``member remove`` after the membership has changed.
    """
    async with local_cluster(state_machine=MACHINE, replicas=1, data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        words = ("join", str(tmp_path / "new"), "--address", f"127.0.0.1:{reserved_ports(1)[0]}", "--learner")
        await operator.kill_when(lambda: (tmp_path / "new" / IDENTITY_FILE).exists(), *words)
        assert (await operator.fields(*words))["node"] == "n2"
        said = cluster.log_path("n1")
        await operator.kill_when(lambda: '"version": 3' in said.read_text(), "member", "remove", "n2")
        assert (await operator.fields("member", "remove", "n2"))["version"] == 3
        listed = await operator.fields("member", "list")
        assert (listed["version"], listed["next_node"]) == (3, "n3")


async def test_repeating_rejoin_resumes_it(tmp_path: Path, replog: Replog) -> None:
    """``rejoin`` gives a node with a corrupt promise a new id and can be repeated. An intact node keeps its id."""
    async with stable_cluster(data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        words = ("rejoin", str(cluster.data_dir("n3")))
        sound = await operator.fields(*words)
        assert (sound["node"], sound["version"]) == ("n3", 1)
        await cluster.stop("n3")
        tamper(cluster.data_dir("n3"), flip(PROMISE_KEY))
        done = await operator(*words, "--timeout", "5")
        assert (done.code, "n3 is now n4" in done.err) == (3, True), done
        await cluster.start("n3")
        voting = await operator.fields(*words)
        assert (voting["node"], voting["is_voter"], voting["address"]) == ("n4", True, cluster.endpoint("n3"))
        assert (await operator.fields(*words))["version"] == voting["version"]
        assert (await operator.fields("member", "list"))["voters"] == ["n1", "n2", "n4"]


async def test_rejoin_with_a_witness_keeps_the_old_voter_until_replaced(tmp_path: Path, replog: Replog) -> None:
    """In a cluster with a witness, a rejoining node's old id stays a voter until the new id has caught up.

    Removing it earlier would leave two voters, one of them a witness (M10). The command does not list the old id as
    safe to wipe, because the new id uses its directory.
    """
    async with stable_cluster(replicas=2, data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        await cluster.join(is_witness=True)
        words = ("rejoin", str(cluster.data_dir("n2")))
        await cluster.stop("n2")
        tamper(cluster.data_dir("n2"), flip(PROMISE_KEY))
        done = await operator(*words, "--timeout", "5")
        assert (done.code, "n2 is now n4" in done.err) == (3, True), done
        listed = await operator.fields("member", "list")
        assert (listed["voters"], listed["learners"]) == (["n1", "n2", "n3"], ["n4"])
        await cluster.start("n2")
        assert "next:  `replog member replace n2 n4 --endpoints 127." in (await operator(*words, "--learner")).err
        voting = await operator.fields(*words)
        assert (voting["node"], voting["is_voter"], voting["gone"]) == ("n4", True, [])
        assert (await operator.fields("member", "list"))["voters"] == ["n1", "n3", "n4"]


async def test_rejoin_with_tls_says_that_the_new_id_needs_a_certificate(
    tmp_path: Path, replog: Replog, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With TLS, a new node id needs a new certificate. ``rejoin`` says so before it reports the new id."""
    async with stable_cluster(data_dir=tmp_path / "data", tls=True) as cluster:
        monkeypatch.setenv("REPLOG_TLS", cluster.variables["REPLOG_TLS"])
        operator = Operator(cluster, replog)
        await cluster.stop("n3")
        tamper(cluster.data_dir("n3"), flip(PROMISE_KEY))
        told = (await operator("rejoin", str(cluster.data_dir("n3")), "--timeout", "5")).err
        assert 0 < told.find("`replog cert node DIR n4`") < told.find("n3 is now n4")
        assert "the configuration file that it had and n4's certificate under [tls]" in told
        told = (await operator("join", str(tmp_path / "new"), "--address", "127.0.0.1:1", "--timeout", "5")).err
        assert all(word in told for word in ("`replog cert node DIR n5`", "[tls]", 'key = "n5/tls.key"')), told
        assert f'state_machine = "{MACHINE}"' in told


async def test_join_and_rejoin_refuse_a_foreign_directory(tmp_path: Path, replog: Replog) -> None:
    """``join`` and ``rejoin`` refuse a directory with other files, or of another voter or cluster.

    A learner that never ran can be moved and removed like any other member. Its id is not reused.
    """
    async with local_cluster(state_machine=MACHINE, replicas=1, data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        (tmp_path / "full").mkdir()
        (tmp_path / "full" / "file").touch()
        done = await operator("join", str(tmp_path / "full"), "--address", "127.0.0.1:1")
        assert (done.code, "not empty" in done.err) == (4, True), done.err
        done = await operator("join", str(cluster.data_dir("n1")), "--address", "127.0.0.1:1")
        assert (done.code, "belongs to the voter n1" in done.err) == (4, True), done.err
        replog("init", tmp_path / "foreign", "--node", "n1", "--member", "n1=127.0.0.1:1")
        done = await operator("rejoin", str(tmp_path / "foreign"))
        assert (done.code, "belongs to cluster" in done.err) == (4, True), done.err
        await operator.fields("join", str(tmp_path / "new"), "--address", "127.0.0.1:1", "--learner")
        moved = f"127.0.0.1:{reserved_ports(1)[0]}"
        assert (await operator.fields("member", "set-address", f"n2={moved}", "--unchecked"))["addresses"][
            "n2"
        ] == moved
        assert (await operator.fields("member", "remove", "n2"))["gone"] == ["n2"]
        assert (await operator.fields("member", "list"))["next_node"] == "n3"
        again = await operator.fields("join", str(tmp_path / "new"), "--address", "127.0.0.1:1", "--learner")
        assert again["node"] == "n3", "the directory has never run, so it gets a name that is free"


async def test_set_address_swaps_the_addresses_of_two_members(tmp_path: Path, replog: Replog) -> None:
    """One ``set-address`` command can swap two addresses. Moving one member at a time would make them collide."""
    async with stable_cluster(data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        n2, n3 = cluster.endpoint("n2"), cluster.endpoint("n3")
        swapped = await operator.fields("member", "set-address", f"n2={n3}", f"n3={n2}", "--unchecked")
        assert (swapped["addresses"]["n2"], swapped["addresses"]["n3"]) == (n3, n2)
        right = await operator.fields("member", "set-address", f"n2={n2}", f"n3={n3}")
        assert (right["addresses"]["n2"], right["addresses"]["n3"]) == (n2, n3)


async def test_a_wiped_node_joins_at_its_old_address_under_a_new_id(tmp_path: Path, replog: Replog) -> None:
    """A node with a wiped disk joins at its old address under a new id, even if it was formatted with its old id.

    A join that is refused because its address is in use leaves the directory empty.
    """
    async with stable_cluster(data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        other_name = cluster.endpoint("n2").replace("127.0.0.1", "localhost")
        taken = await operator("join", str(tmp_path / "new"), "--address", other_name, "--learner")
        assert (taken.code, f"n2 already answers at {other_name}" in taken.err) == (4, True), taken.err
        assert not any((tmp_path / "new").iterdir())
        cluster.kill("n3")
        assert await cluster.leader() != "n3"  # `status` would fail during an election
        directory, address = cluster.data_dir("n3"), cluster.endpoint("n3")
        shutil.rmtree(directory)
        members = [f"--member={name}={cluster.endpoint(name)}" for name in cluster.nodes]
        cluster_id = (await operator.fields("status"))["cluster_id"]
        assert replog("init", directory, "--node", "n3", "--cluster", cluster_id, *members).code == 0
        joined = await operator.fields("join", str(directory), "--address", address, "--learner")
        assert (joined["node"], joined["address"]) == ("n4", address)
        assert (await operator.fields("member", "remove", "n3"))["addresses"]["n4"] == address


@pytest.mark.long
async def test_rejoin_gives_a_reformatted_directory_a_new_id(tmp_path: Path, replog: Replog) -> None:
    """``rejoin`` gives a reformatted directory a new id, because the peers remember its previous incarnation.

    The directory itself shows no sign of data loss. The peers were restarted, so they no longer know how far its log
    reached.
    """
    async with stable_cluster(data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        cluster_id = (await operator.fields("status"))["cluster_id"]
        for name in cluster.nodes:
            await cluster.stop(name)
        directory = cluster.data_dir("n3")
        shutil.rmtree(directory)
        members = [f"--member={name}={cluster.endpoint(name)}" for name in cluster.nodes]
        assert replog("init", directory, "--node", "n3", "--cluster", cluster_id, *members).code == 0
        for name in ("n1", "n2"):
            await cluster.start(name)
        rejoined = await operator.fields("rejoin", str(directory), "--learner")
        assert (rejoined["node"], rejoined["version"]) == ("n4", 2)
        assert config_from_environment({"data_dir": directory}).members == {
            node: cluster.endpoint(name) for node, name in ((1, "n1"), (2, "n2"), (4, "n3"))
        }


async def test_concurrent_joins_get_distinct_node_ids(tmp_path: Path, replog: Replog) -> None:
    """Concurrent joins get distinct node ids. A join whose formatting was interrupted takes the next free id."""
    async with local_cluster(state_machine=MACHINE, replicas=1, data_dir=tmp_path) as cluster:
        operator = Operator(cluster, replog)
        names: list[str] = []

        async def join(folder: str, port: int) -> None:
            words = ("join", str(tmp_path / folder), "--address", f"127.0.0.1:{port}", "--learner")
            names.append((await operator.fields(*words))["node"])

        async with trio.open_nursery() as nursery:
            for number, port in enumerate(reserved_ports(4)):
                nursery.start_soon(join, f"new{number}", port)
        assert sorted(names) == ["n2", "n3", "n4", "n5"]
        half = tmp_path / "half"
        await join("half", reserved_ports(1)[0])
        (half / IDENTITY_FILE).unlink()
        await join("half", reserved_ports(1)[0])
        assert names[4:] == ["n6", "n7"]
