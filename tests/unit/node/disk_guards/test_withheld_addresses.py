"""A node that no peer has accepted may be a copy, so it must not lead its clients to the other members."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock, call

import attrs
import pytest
import trio

from replog.client.admin.requests import ask_statuses
from replog.client.admin.status_poll import poll_cluster
from replog.client.admin.upgrade import _LeaderFinder
from replog.client.core.endpoints import Endpoints
from replog.node.driver.driver import on_notice
from replog.node.monitoring.status_provider import AdminSource
from replog.operations.backup.archiver import ArchiveOptions, Archiver
from replog.paxos.effects import Notice, NoticeKind
from replog.wire.upgrade_messages import UpgradeRequest
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster

pytestmark = pytest.mark.slow


async def test_a_client_learns_the_members_once_a_peer_has_accepted_its_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    learned: set[str] = set()
    monkeypatch.setattr(Endpoints, "learn", lambda _self, addresses, _version: learned.update(addresses))
    async with running_cluster(tmp_path, starts=False) as cluster:
        await cluster[1].start()
        async with cluster.client(1) as client:
            await client.query(b"", consistency="stale")
            assert not learned
            await cluster[2].start()
            await eventually(lambda: learned == set(cluster.endpoints))
        learned.clear()
        async with cluster.client(1) as client:
            await client.query(b"", consistency="stale")
            assert learned == set(cluster.endpoints)


async def test_status_finds_every_member_through_a_node_that_has_met_no_peer(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, starts=False) as cluster:
        await cluster[1].start()
        observation = await poll_cluster([cluster[1].address], timeout_s=DEADLINE_S)
        assert [member.address for member in observation.report.members] == cluster.endpoints


async def test_an_upgrade_command_does_not_follow_a_copy_to_its_originals_address(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, starts=False) as cluster:
        copy = cluster[1]
        original = f"127.0.0.2:{copy.port}"
        copy.config = attrs.evolve(copy.config, members=copy.config.members | {copy.number: original})
        await copy.start()
        finder = _LeaderFinder([copy.address], cluster.tls, b"")
        assert await finder.ask(UpgradeRequest(1), trio.current_time() + DEADLINE_S) is None
        assert finder.problem == "the cluster has no leader"
        assert finder._addresses == [copy.address]


async def test_admin_commands_do_not_follow_a_copy_to_the_original_cluster(tmp_path: Path) -> None:
    """The copy's peers are the nodes of another cluster, which refuse it as the original cluster would."""
    (tmp_path / "copy").mkdir()
    async with running_cluster(tmp_path) as original, running_cluster(tmp_path / "copy", starts=False) as cluster:
        copy = cluster[1]
        copy.config = attrs.evolve(copy.config, members=original[1].config.members | {copy.number: copy.address})
        await copy.start()
        statuses = await ask_statuses([copy.address])
        assert list(statuses) == [copy.address]
        archiver = Archiver([copy.address], tmp_path / "archive", ArchiveOptions(), print, print)
        archiver._learn_members(statuses[copy.address])
        assert archiver._members == (copy.address,)
        observation = await poll_cluster([copy.address], timeout_s=DEADLINE_S)
        assert [member.address for member in observation.report.members if member.up] == [copy.address]
        await original.wait_until_connected()
        assert sorted(await ask_statuses([original[1].address])) == sorted(original.endpoints)


async def test_the_status_page_asks_the_members_only_once_a_peer_has_accepted_its_node(tmp_path: Path) -> None:
    ask = AsyncMock(return_value={})
    async with running_cluster(tmp_path, starts=False) as cluster:
        await cluster[1].start()
        source = AdminSource(cluster[1].node, ask, ask)
        await source.status()
        await source.history()
        assert ask.call_args_list == [call([cluster[1].address])] * 2
        await cluster[2].start()
        await eventually(lambda: not cluster[1].node.driver.peer_handler.address_book.may_be_copy)
        await source.status()
        ask.assert_called_with(cluster.endpoints)


async def test_a_node_that_has_met_no_peer_does_not_announce_a_change_of_members(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, starts=False) as cluster:
        await cluster[1].start()
        peer_handler = cluster[1].node.driver.peer_handler
        clients = Mock(links=[Mock()])
        replayed_change = Notice(NoticeKind.MEMBERSHIP_CHANGED, {})
        on_notice(replayed_change, Mock(), clients, Mock(), peer_handler)
        assert clients.enqueue.call_count == 0
        await cluster[2].start()
        await eventually(lambda: not peer_handler.address_book.may_be_copy)
        on_notice(replayed_change, Mock(), clients, Mock(), peer_handler)
        assert clients.enqueue.call_count == 1
