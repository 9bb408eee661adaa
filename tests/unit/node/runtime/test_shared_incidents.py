"""Nodes tell each other of runaway calls, and tell one client's repeat from another client's call (S4)."""

from itertools import count

import pytest
from msgspec.structs import replace

import replog
from replog.apply.execution.incidents import Ending
from replog.net import dial
from replog.node.interface.address_book import Route
from replog.node.transport.transport import accepted
from replog.wire.codec import Kind, encode_frame
from replog.wire.version_negotiation import OLDEST_WIRE_VERSION, WIRE_VERSION, Profile
from tests.polling import eventually
from tests.unit.apply.test_runaway_calls import App, Script, overrun, script  # noqa: F401 (a fixture)
from tests.unit.node.in_process_cluster import running_cluster
from tests.unit.node.transport.test_changes_during_a_handshake import (
    N2,
    link_on,
    listening,
    node,  # noqa: F401 (a fixture)
    running_transport,
)


@pytest.mark.parametrize(("wire_max", "kind"), [(WIRE_VERSION, Kind.INCIDENTS), (OLDEST_WIRE_VERSION, Kind.PEER)])
async def test_a_new_connection_begins_with_the_incidents_if_the_peer_can_read_them(node, wire_max, kind):  # noqa: F811
    async with listening() as listener:
        address = f"127.0.0.1:{listener.socket.getsockname()[1]}"
        async with running_transport(node, Route((address,))) as (transport, _):
            transport._incidents.add(1, 1, Ending.FATAL)
            (sock,) = await accepted(listener)
            link = link_on(sock)
            await link.receive()
            link.write(encode_frame(Kind.WELCOME, replace(N2, profile=Profile(wire_max=wire_max))))
            await eventually(lambda: transport.peer_links)
            transport.send(N2.node, [])
            frames = await link.receive()
            link.close()
    assert frames[0][0] is kind


async def test_the_next_turn_tells_the_peers_what_the_watchdog_has_not(tmp_path):
    async with running_cluster(tmp_path) as cluster:
        await cluster.wait_until_connected()
        known = [member.node._call.incidents for member in cluster.members]
        known[0].add(1, 1, Ending.FATAL)
        await eventually(lambda: all(one.suspects for one in known))
        known[1].add(1, 2, Ending.SUCCESS)
        await eventually(lambda: not any(one.suspects for one in known))


class Reports(App):
    @replog.query
    def report(self, place: str) -> None:
        for key in range(100):
            self.rows.get(key)
        overrun(place)


@pytest.mark.parametrize("query", [Reports.look, Reports.report], ids=["short", "long"])
async def test_an_overdue_query_is_at_first_refused_only_for_its_client_process(tmp_path, monkeypatch, query):
    async def error_of(process):
        monkeypatch.setattr(dial, "_PROCESS", process)
        async with cluster.client() as client:
            with pytest.raises(replog.CommandFailed) as raised:
                await client.call(query, "bad")
        return "refused" if "CallRefused" in str(raised.value) else "overdue"

    async with running_cluster(tmp_path, count=1, machine=lambda _number: Reports()) as cluster:
        Script.call = cluster[1].node._call
        Script.places = {"bad"}
        cluster[1].node.applier._reads.clock = count().__next__  # each checkpoint ends a time slice
        errors = [await error_of(process) for process in (b"first", b"first", b"second", b"third")]
    assert errors == ["overdue", "refused", "overdue", "refused"]
