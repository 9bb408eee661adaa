"""P9: copies of running nodes, with real sockets and data directories."""

import shutil
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta

import attrs
import pytest
import trio
from structlog.testing import capture_logs

import replog
from replog.embedding import copy_check, runner
from replog.errors import MemberRemoved, Refused
from replog.net.tls.credentials import TLS_OFF, TlsOptions
from replog.node.disk_guards.copy_guard import occupant_at
from replog.node.interface.authorization import USUAL_RULES
from replog.operations.joining import join_directory, rejoin_directory
from replog.operations.joining.membership_changes import replacing, submit_change
from replog.storage.datadir.copy_mark import COPY_MARK_FILE
from replog.storage.datadir.layout import write_origin
from replog.wire.codec import Hello
from replog.wire.version_negotiation import CLIENT_PROFILE
from tests.certificates import cluster_certificates, forge
from tests.polling import eventually
from tests.ports import reserved_ports
from tests.unit.node.in_process_cluster import CLUSTER, DEADLINE_S, running_cluster
from tests.unit.node.machines import Ledger

pytestmark = pytest.mark.slow


class Hosts:
    """A cluster whose nodes run in threads, and copies of their disks."""

    def __init__(self, path, nursery, *, has_tls):
        self.path = path
        self.nursery = nursery
        self.certificates = cluster_certificates(path / "ca", "shop", nodes=8) if has_tls else None
        self.addresses = {}
        self.running = {}
        self._stops = {}

    def tls(self, name):
        return TlsOptions.in_folder(self.certificates / name) if self.certificates else TLS_OFF

    def new_address(self):
        return f"127.0.0.1:{reserved_ports(1)[0]}"

    def client(self):
        options = replog.ClientOptions(timeout_s=DEADLINE_S)
        return replog.connect(list(self.addresses.values()), tls=self.tls("ops"), options=options)

    def config(self, name, folder="", **settings):
        access = {"client/ops": ["read", "write", "admin"]} if self.certificates else USUAL_RULES
        settings = {"members": dict(self.addresses), "access": access} | settings
        return replog.ReplicaConfig(data_dir=self.path / (folder or name), tls=self.tls(name), **settings)

    async def start(self, name, folder=""):
        async def run(task_status):
            async with replog.open_replica(self.config(name, folder), Ledger()) as self.running[name]:
                task_status.started()
                await asked.wait()
            stopped.set()

        asked, stopped = self._stops[name] = trio.Event(), trio.Event()
        await self.nursery.start(run)

    async def stop(self, name):
        asked, stopped = self._stops.pop(name)
        del self.running[name]
        asked.set()
        await stopped.wait()

    async def join(self, name, *, is_witness=False):
        address = self.new_address()
        async with self.client() as client:
            await join_directory(client, self.path / name, address, timeout_s=DEADLINE_S, is_witness=is_witness)
        self.addresses[name] = address
        await self.start(name)

    async def copy(self, name):
        """Copy a node's disk as a volume snapshot does, which keeps the ``origin`` file valid."""
        await self.stop(name)
        shutil.copytree(self.path / name, self.path / f"copy-{name}")
        write_origin(self.path / f"copy-{name}")
        await self.start(name)
        await self.wait_until_connected()

    async def run_copy(self, name, **settings):
        """Run a copy until it refuses to go on."""
        with pytest.raises(Refused, match="marked as a copy"), trio.fail_after(DEADLINE_S):
            async with replog.open_replica(self.config(name, f"copy-{name}", **settings), Ledger()):
                await trio.sleep_forever()

    async def wait_until_connected(self):
        def is_connected():
            statuses = [replica.status() for replica in self.running.values()]
            return all(len(one.links) == len(statuses) - 1 and not any(one.links.values()) for one in statuses)

        await eventually(is_connected, "all nodes are connected")


@asynccontextmanager
async def running_hosts(path, *, voters=3, has_tls=False):
    async with trio.open_nursery() as nursery:
        hosts = Hosts(path, nursery, has_tls=has_tls)
        hosts.addresses = {f"n{number}": hosts.new_address() for number in range(1, voters + 1)}
        for name in hosts.addresses:
            replog.format_directory(path / name, node=name, members=hosts.addresses, cluster="shop")
            await hosts.start(name)
        yield hosts
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("has_tls", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_clones_of_a_voter_a_learner_and_a_witness_are_refused_and_stop(tmp_path, monkeypatch, has_tls):
    cloned = ["n1", "n6", "n7"]
    async with running_hosts(tmp_path, voters=5, has_tls=has_tls) as hosts, hosts.client() as client:
        await hosts.join("n6")
        await hosts.join("n7", is_witness=True)
        await hosts.wait_until_connected()
        for name in cloned:
            await hosts.copy(name)
        await client.submit(b"before")

        def refusals():
            return [(one["node"], one["peer"]) for one in logs if one["event"] == "second_process_refused"]

        async def stop_once_refused(node):
            await eventually(lambda: len(set(refusals())) == len(cloned) * 6, "each peer refuses each clone")
            await copy_check.stop_if_copy(node)

        async def run_clone(name):
            await hosts.run_copy(name, bind=hosts.new_address())

        monkeypatch.setattr(runner, "stop_if_copy", stop_once_refused)
        monkeypatch.setattr(copy_check, "CONFIRMED_AFTER_S", 0.2)
        with capture_logs() as logs:
            async with trio.open_nursery() as nursery:
                for name in cloned:
                    nursery.start_soon(run_clone, name)
                await client.submit(b"meanwhile")
        await client.submit(b"after")
        assert len(refusals()) == len(cloned) * 6
        assert all(hosts.running[f"n{number}"].status().is_voting for number in range(1, 6))
        marked = sorted(path.parent.name for path in tmp_path.glob(f"*/{COPY_MARK_FILE}"))
        assert marked == [f"copy-{name}" for name in cloned]


async def test_a_copy_at_another_address_never_listens_and_rejoins_only_when_its_original_is_gone(tmp_path):
    async with running_hosts(tmp_path) as hosts, hosts.client() as client:
        await hosts.join("n4")  # which also writes the addresses to the log
        await hosts.wait_until_connected()
        await eventually(lambda: hosts.running["n3"].status().learners)
        await hosts.copy("n3")
        address = hosts.new_address()
        with pytest.raises(Refused, match="marked as a copy"):
            async with replog.open_replica(hosts.config("n3", "copy-n3", members={"n3": address}), Ledger()):
                pytest.fail("the copy is listening")
        with pytest.raises(Refused, match="n3 is running"):
            await rejoin_directory(client, tmp_path / "copy-n3", address, timeout_s=DEADLINE_S)

        await hosts.stop("n3")
        await hosts.run_copy("n3")
        await eventually(lambda: all(one.status().links["n3"] for one in hosts.running.values()))
        await client.submit(b"without n3")
        await rejoin_directory(client, tmp_path / "copy-n3", address, timeout_s=DEADLINE_S)
        del hosts.addresses["n3"]
        hosts.addresses["n5"] = address
        await hosts.start("n5", "copy-n3")
        await hosts.wait_until_connected()


@asynccontextmanager
async def running_twin(cluster, number, path, **settings):
    """Run a second node with the identity of a member, at another port. It does not ask at its own address."""
    async with running_cluster(path, starts=False) as copies:
        twin = copies[number]
        twin.config = attrs.evolve(cluster[number].config, data_dir=path / "twin", bind=twin.address, **settings)
        await twin.start()
        yield twin


async def test_a_refused_copy_does_not_take_over_while_its_original_restarts(tmp_path):
    async with running_cluster(tmp_path) as cluster, AsyncExitStack() as stack:
        await cluster.wait_until_connected()
        peers = [cluster[2].node.transport, cluster[3].node.transport]
        links = [peer.peer_links[1] for peer in peers]
        twin = await stack.enter_async_context(running_twin(cluster, 1, tmp_path))
        await eventually(lambda: all(peer.counts["refused"] for peer in peers))
        assert [peer.peer_links[1] for peer in peers] == links

        await cluster[1].stop()
        await eventually(lambda: all("copy" in peer.problem_with(1) for peer in peers))
        assert not twin.node.transport.peer_links
        await cluster[1].start()
        await cluster.wait_until_connected()
        assert not twin.node.transport.peer_links


async def test_a_member_whose_certificate_has_expired_keeps_its_connections_from_a_renewed_copy(tmp_path):
    ca = cluster_certificates(tmp_path / "ca", CLUSTER.hex())
    async with running_cluster(tmp_path, tls=ca) as cluster:
        await cluster.wait_until_connected()
        trust = cluster[1].node.transport.trust
        uri = f"replog://{CLUSTER.hex()}/node/n1"
        expired = forge(ca, "expired", uri, valid_from=timedelta(days=-2), valid_until=timedelta(days=-1))
        trust.credentials.context(is_server=True).load_cert_chain(expired / "tls.crt", expired / "tls.key")
        peers = [cluster[2].node.transport, cluster[3].node.transport]
        links = [peer.peer_links[1] for peer in peers]
        with capture_logs() as logs:
            async with running_twin(cluster, 1, tmp_path):
                await eventually(lambda: all(peer.counts["refused"] for peer in peers))
        assert [peer.peer_links[1] for peer in peers] == links
        reasons = [one["reason"] for one in logs if one["event"] == "second_process_refused"]
        assert len(reasons) == 2
        assert all("still connected" in reason for reason in reasons)


async def test_a_node_tells_whoever_asks_at_its_address_which_process_it_is_and_whether_it_abstains(tmp_path):
    async with running_cluster(tmp_path) as cluster:
        member = cluster[3]
        own = Hello(CLUSTER, member.number, member.log.identity.incarnation, profile=CLIENT_PROFILE)
        trust = member.node.transport.trust
        first = await occupant_at(member.address, own, trust, timeout_s=DEADLINE_S)
        await member.stop()
        member.log.abstain("its disk was rolled back")
        await member.start()
        second = await occupant_at(member.address, own, trust, timeout_s=DEADLINE_S)
        assert (first.is_abstaining, second.is_abstaining) == (False, True)
        assert first.process != second.process == member.node.process


async def test_the_copy_of_a_replaced_node_learns_of_its_removal(tmp_path):
    async with running_hosts(tmp_path) as hosts, hosts.client() as client:
        await client.submit(b"before")
        await hosts.copy("n3")
        await hosts.stop("n3")
        await hosts.join("n4")
        await eventually(lambda: hosts.running["n4"].status().leader)
        await submit_change(client, replacing("n3", "n4"), timeout_s=DEADLINE_S)
        with pytest.raises(MemberRemoved), trio.fail_after(DEADLINE_S):
            async with replog.open_replica(hosts.config("n3", "copy-n3"), Ledger()):
                await trio.sleep_forever()
        await client.submit(b"after")
        assert all(replica.status().is_voting for replica in hosts.running.values())
