"""During membership changes, nodes connect to the new members and clients learn their addresses."""

from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

from replog.client import Client, Members, decode_entry
from replog.errors import ChangeRefused, MemberRemoved, Refused
from replog.node.interface.events import ChangeMembers
from replog.operations.joining import join_directory, rejoin_directory
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Member
from tests.polling import eventually

from .in_process_cluster import DEADLINE_S, ROOT_HOST, InProcessCluster, running_cluster


def numbers(*nodes: int) -> tuple[NodeId, ...]:
    return tuple(map(NodeId, nodes))


async def change(cluster: InProcessCluster, voters: tuple[int, ...], learners: tuple[int, ...] = ()) -> None:
    """Keep asking the current leader for this membership until all of its members have adopted it."""

    def is_done() -> bool:
        for member in cluster.running:
            replica = member.node.replica
            membership = replica.membership
            if replica.is_leading and (membership.voters, membership.learners) != (voters, learners):
                told = tuple(Member(NodeId(node), cluster[node].address) for node in (*voters, *learners))
                member.node.put(ChangeMembers(numbers(*voters), numbers(*learners), None, told))
        concerned = [cluster[node].node.replica for node in (*voters, *learners)]
        return all((one.membership.voters, one.membership.learners) == (voters, learners) for one in concerned)

    await eventually(is_done, f"the voters are {voters}, the learners {learners}")


async def submit(client: Client, words: list[bytes]) -> None:
    for word in words:
        await client.submit(word, timeout=DEADLINE_S)


@pytest.mark.slow
async def test_one_node_grows_to_three(tmp_path: Path) -> None:
    """New nodes that know only the founder's address can join. The other members learn their addresses from the log."""
    async with running_cluster(tmp_path, count=1, newcomers=2) as cluster, cluster.client(1) as client:
        await submit(client, [b"a"] * 5)
        for number in (2, 3):
            await cluster[number].start()
        await change(cluster, (1,), (2, 3))
        await change(cluster, (1, 2, 3))
        await submit(client, [b"a"] * 5)
        await cluster.wait_until_converged()
        assert cluster[3].node.status().members == {f"n{n}": cluster[n].address for n in (1, 2, 3)}
        await eventually(lambda: cluster[2].node.transport.peers_connected == {1, 3}, "the newcomers are linked too")


@pytest.mark.slow
async def test_a_client_keeps_working_after_all_members_are_replaced(tmp_path: Path) -> None:
    """A client that was given only the founders keeps working after {1,2,3} -> {4,5,6} in one step (M11)."""
    async with running_cluster(tmp_path, count=3, newcomers=3) as cluster, cluster.client(1, 2, 3) as client:
        await submit(client, [b"a"] * 5)
        for number in (4, 5, 6):
            await cluster[number].start()
        await change(cluster, (1, 2, 3), (4, 5, 6))
        await change(cluster, (4, 5, 6))
        await submit(client, [b"a"])
        for number in (1, 2, 3):
            await cluster[number].crash()
        await submit(client, [b"a"] * 4)
        await cluster.wait_until_converged()
        reply = (await client.submit(b"a", timeout=DEADLINE_S)).reply
        assert reply == b"11"


@pytest.mark.slow
async def test_a_client_learns_new_members_over_its_existing_connection(tmp_path: Path) -> None:
    """A client learns the new members of {1} -> {1,2,3} over its existing connection to n1.

    It can therefore fail over when n1 crashes, although it has never connected to another node.
    """
    async with running_cluster(tmp_path, count=1, newcomers=2) as cluster, cluster.client(1) as client:
        await submit(client, [b"a"] * 3)
        for number in (2, 3):
            await cluster[number].start()
        await change(cluster, (1,), (2, 3))
        await change(cluster, (1, 2, 3))
        await submit(client, [b"a"])
        assert client._io_loop.connection.reconnects == 0
        await cluster[1].crash()
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"5"


@pytest.mark.slow
async def test_a_node_that_missed_a_change_catches_up_from_the_new_members(tmp_path: Path) -> None:
    """n3 catches up after missing {1,2,3} -> {3,4,5}, with n1 and n2 gone.

    The new members know its address and connect to it (M6).
    """
    async with running_cluster(tmp_path, count=3, newcomers=2) as cluster, cluster.client() as client:
        await submit(client, [b"a"] * 5)
        for number in (4, 5):
            await cluster[number].start()
        await change(cluster, (1, 2, 3), (4, 5))
        await cluster[3].crash()
        leader = await cluster.leader()
        told = ChangeMembers(numbers(3, 4, 5), ())
        await eventually(
            lambda: (leader.node.put(told), cluster[4].node.replica.membership.version == 3)[1], "the members change"
        )
        for number in (1, 2):
            await cluster[number].crash()
        await cluster[3].start()
        await eventually(lambda: cluster[3].node.replica.membership.version == 3, "n3 has heard of it")
        await submit(client, [b"a"] * 5)
        await cluster.wait_until_converged()


@pytest.mark.slow
async def test_nodes_learn_a_members_new_address_from_the_log(tmp_path: Path) -> None:
    """A membership change in the log tells every node the new address of a member that moved."""
    async with running_cluster(tmp_path, count=3, newcomers=1) as cluster, cluster.client(2, 3) as client:
        await submit(client, [b"a"])
        moved = cluster[1]
        await moved.crash()
        moved.port, cluster[4].port = cluster[4].port, moved.port
        moved.config = attrs.evolve(moved.config, members={**moved.config.members, NodeId(1): moved.address})
        await change_address(cluster, moved.address)
        await moved.start()
        await submit(client, [b"a"] * 3)
        await cluster.wait_until_converged()
        assert cluster[2].node.status().members["n1"] == moved.address


@pytest.mark.slow
async def test_a_removed_node_exits_and_exits_again_after_a_restart(tmp_path: Path) -> None:
    """A removed node exits once the others no longer need it, and again after a restart (M7).

    The leader's status lists the removed node and says that its data may be wiped (M9).
    """
    async with running_cluster(tmp_path, count=3) as cluster, cluster.client(1, 2) as client:
        await submit(client, [b"a"])
        await client.change_members(["n1", "n2"])
        for _ in range(2):
            assert isinstance(await cluster[3].ended(), MemberRemoved)
            await cluster[3].start()
        status = (await cluster.leader()).node.status()
        assert (status.removed, status.may_wipe_removed) == (["n3"], True)
        assert isinstance(await cluster[3].ended(), MemberRemoved)


@pytest.mark.slow
async def test_a_node_removed_while_it_was_down_learns_of_it_and_exits(tmp_path: Path) -> None:
    """A node that was removed while it was down learns of it and exits (M7).

    Its peers have stopped connecting to it, so it must connect to the members that it knows.
    """
    async with running_cluster(tmp_path, count=3) as cluster, cluster.client(1, 2) as client:
        await submit(client, [b"a"])
        await cluster[3].crash()
        await client.change_members(["n1", "n2"], timeout=DEADLINE_S)
        await cluster[3].start()
        assert isinstance(await cluster[3].ended(), MemberRemoved)


@pytest.mark.slow
async def test_the_leader_reports_a_learners_lag(tmp_path: Path) -> None:
    """The leader reports no lag for a learner that is down, and a lag of 0 once the learner has caught up."""
    async with running_cluster(tmp_path, count=1, newcomers=1) as cluster, cluster.client(1) as client:
        await submit(client, [b"a"] * 3)
        await client.change_members(["n1"], ["n2"], addresses={"n2": cluster[2].address})
        assert cluster[1].node.status().learners_behind == {}
        await cluster[2].start()
        await eventually(lambda: cluster[1].node.status().learners_behind == {"n2": 0}, "it has caught up")


async def change_address(cluster: InProcessCluster, address: str) -> None:
    def is_done() -> bool:
        for member in cluster.running:
            if member.node.replica.is_leading:
                member.node.put(ChangeMembers(numbers(1, 2, 3), (), None, (Member(NodeId(1), address),)))
        return all(
            member.node.driver.peer_handler.address_book.addresses[NodeId(1)] == address for member in cluster.running
        )

    await eventually(is_done, "the others know where n1 is")


# --- membership changes through the client ---


async def added(client: Client, cluster: InProcessCluster, *newcomers: int) -> None:
    """Start the new nodes and add them as learners."""
    before = await client.members()
    for number in newcomers:
        await cluster[number].start()
    await client.change_members(
        before.voters,
        (*before.learners, *(f"n{number}" for number in newcomers)),
        addresses={f"n{number}": cluster[number].address for number in newcomers},
        timeout=DEADLINE_S,
    )


@pytest.mark.slow
async def test_a_client_grows_a_cluster(tmp_path: Path) -> None:
    """A client grows the cluster from one voter to three and then five. Each result describes the new membership."""
    async with running_cluster(tmp_path, count=1, newcomers=4) as cluster, cluster.client(1) as client:
        await submit(client, [b"a"] * 3)
        await added(client, cluster, 2, 3)
        three = await client.change_members(["n1", "n2", "n3"], timeout=DEADLINE_S)
        assert (three.voters, three.quorum_count, three.failures_survived) == (("n1", "n2", "n3"), 2, 1)
        await added(client, cluster, 4, 5)
        five = await client.change_members([f"n{number}" for number in range(1, 6)], timeout=DEADLINE_S)
        assert (five.version, five.failures_survived, five.next_node) == (5, 2, "n6")
        assert five.addresses == {f"n{number}": cluster[number].address for number in range(1, 6)}
        assert (await client.submit(b"a")).reply == b"4"
        await cluster.wait_until_converged()


@pytest.mark.slow
async def test_a_dead_node_is_replaced_in_one_step(tmp_path: Path) -> None:
    """n4 replaces the lost n3 in one change, so there are never two or four voters."""
    async with running_cluster(tmp_path, count=3, newcomers=1) as cluster, cluster.client(1, 2) as client:
        await submit(client, [b"a"] * 3)
        await cluster[3].crash()
        await added(client, cluster, 4)
        members = await client.change_members(["n1", "n2", "n4"], timeout=DEADLINE_S)
        assert (members.voters, members.learners, members.version) == (("n1", "n2", "n4"), (), 3)
        assert (await client.submit(b"a")).reply == b"4"


@pytest.mark.slow
async def test_an_invalid_change_is_refused_with_a_code_and_advice(tmp_path: Path) -> None:
    """An invalid change is refused with a code and advice, and changes nothing (M10).

    Requesting the current membership succeeds.
    """
    async with running_cluster(tmp_path, count=3, newcomers=1) as cluster, cluster.client() as client:
        voters = ["n1", "n2", "n3"]
        calls: list[tuple[str, dict[str, Any]]] = [
            ("no_voters", {"voters": []}),
            ("two_roles", {"voters": voters, "learners": ["n1"]}),
            ("no_learner", {"voters": [*voters, "n4"]}),
            ("other_version", {"voters": ["n1", "n2"], "if_version": 7}),
            ("address_taken", {"voters": voters, "addresses": {"n1": cluster[2].address}}),
        ]
        for code, asked in calls:
            with pytest.raises(ChangeRefused, match=r"the membership is unchanged: .*; .*\.") as caught:
                await client.change_members(**asked)
            assert caught.value.code == code
        dead = f"{ROOT_HOST}:{cluster[4].port}"
        assert (await client.change_members(voters, ["n4"], addresses={"n4": dead}, is_dry_run=True)).version == 1
        assert (await client.change_members(voters, ["n4"], addresses={"n4": dead})).learners == ("n4",)
        assert (await client.change_members(voters, ["n4"])).version == 2
        with pytest.raises(ChangeRefused) as caught:
            await client.change_members([*voters, "n4"], timeout=0.3)
        assert caught.value.code == "behind"
        assert (await client.change_members(voters)).version == 3
        with pytest.raises(ChangeRefused) as caught:
            await client.change_members(voters, ["n4"])
        assert caught.value.code == "id_used"
        for wrong in ({"voters": "n1"}, {"voters": ["me"]}, {"voters": voters, "if_version": 0}):
            with pytest.raises((TypeError, ValueError)):
                await client.change_members(**wrong)


@pytest.mark.slow
async def test_one_of_two_concurrent_changes_with_the_same_if_version_is_refused(tmp_path: Path) -> None:
    """Of two concurrent changes with the same ``if_version``, the log order picks one, and the other is refused."""
    async with running_cluster(tmp_path, count=3) as cluster, cluster.client() as one, cluster.client() as other:
        outcomes: list[str] = []

        async def ask(client: Client, voters: list[str]) -> None:
            try:
                await client.change_members(voters, if_version=1)
            except ChangeRefused as refused:
                outcomes.append(refused.code)
            else:
                outcomes.append("done")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask, one, ["n1", "n2"])
            nursery.start_soon(ask, other, ["n2", "n3"])
        assert sorted(outcomes) in (["done", "other_version"], ["done", "lost"])
        assert len({member.node.replica.membership for member in cluster.running}) <= 2


async def test_of_two_directories_with_one_node_id_the_unrecorded_one_is_refused(tmp_path: Path) -> None:
    """When two directories claim the same node id, the one whose incarnation is not in the log is refused."""
    async with running_cluster(tmp_path, count=1, newcomers=1) as cluster, cluster.client() as client:
        asked = partial(client.change_members, ["n1"], ["n2"], addresses={"n2": cluster[2].address}, if_version=1)
        assert (await asked(incarnations={"n2": "aa"})).incarnations["n2"] == "aa"
        assert (await asked(incarnations={"n2": "aa"})).version == 2
        with pytest.raises(ChangeRefused, match="another change took version 2"):
            await asked(incarnations={"n2": "bb"})


@pytest.mark.slow
async def test_a_join_keeps_its_node_id_if_a_committed_change_is_reported_refused(
    tmp_path: Path, unused_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A joining directory keeps its new node id if the change was committed but reported as refused.

    That can happen when a request is delivered twice and another change follows it.
    """
    directory, address = tmp_path / "new", f"127.0.0.1:{unused_ports[0]}"

    async def told_as_lost(*asked: Any, **options: Any) -> Members:
        await change_members(*asked, **options)
        raise ChangeRefused("the members have another version", code="other_version")

    async with running_cluster(tmp_path, count=1) as cluster, cluster.client() as client:
        change_members = client.change_members
        monkeypatch.setattr(client, "change_members", told_as_lost)
        joined, members = await join_directory(client, directory, address)
        assert (joined.node, members.learners) == (2, ("n2",))
        rejoined = await rejoin_directory(client, directory)
        assert (rejoined.identity.node, rejoined.members.learners) == (3, ("n3",))
        assert rejoined.members.incarnations["n3"] == rejoined.identity.incarnation.hex()


@pytest.mark.slow
async def test_a_removed_node_needs_the_address_option_to_rejoin(tmp_path: Path, unused_ports: list[int]) -> None:
    """The log forgets the address of a removed node."""
    directory, address = tmp_path / "new", f"127.0.0.1:{unused_ports[0]}"
    async with running_cluster(tmp_path, count=1) as cluster, cluster.client() as client:
        await join_directory(client, directory, address)
        await client.change_members(["n1"])
        with pytest.raises(Refused, match="--address"):
            await rejoin_directory(client, directory)
        assert (await rejoin_directory(client, directory, address)).members.learners == ("n3",)


@pytest.mark.slow
async def test_follow_yields_a_membership_entry(tmp_path: Path) -> None:
    """``follow`` yields a membership entry with the voters, the learners and their addresses."""
    async with running_cluster(tmp_path, count=3) as cluster, cluster.client() as client:
        await client.change_members(["n1", "n2"], ["n3"])
        with trio.fail_after(DEADLINE_S):
            async with aclosing(client.follow()) as entries:
                async for entry in entries:
                    found = decode_entry(entry)
                    if found.version == 2:
                        break
        assert (found.voters, found.learners) == (("n1", "n2"), ("n3",))
        assert found.addresses["n3"] == cluster[3].address
