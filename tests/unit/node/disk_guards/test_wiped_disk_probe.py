"""How a new founder reads the status of another founder."""

from pathlib import Path
from unittest import mock

import pytest

from replog.node.disk_guards.wiped_disk_probe import WipedDiskProbe
from replog.paxos.ballot import BALLOT_ZERO, NodeId
from replog.wire.client_messages import Status
from tests.loop_clock import pass_time
from tests.unit.node.in_process_cluster import running_cluster, shorten_founder_wait


@pytest.mark.parametrize(
    ("known", "responder", "is_stranger"),
    [
        ({}, 2, False),
        ({2: b"it"}, 2, False),
        ({2: b"other"}, 2, True),
        ({2: b"other"}, 4, True),
        ({2: b"other", 3: b"it"}, 3, False),
    ],
)
def test_a_responder_with_an_unexpected_directory_is_a_stranger(known, responder, is_stranger) -> None:
    report = b'{"node":"n2","cluster_id":"00","membership_version":1,"voters":["n1","n2","n3"],"next_node":"n4"}'
    probe = WipedDiskProbe(mock.Mock(node=1), mock.Mock(), mock.Mock(), mock.Mock(), lambda node: known.get(node, b""))
    answer = mock.Mock(reply=Status(1, report), welcome=mock.Mock(node=responder, incarnation=b"it"))
    assert probe._decode(NodeId(2), answer).is_stranger == is_stranger


@pytest.mark.slow
async def test_a_sole_founder_beyond_loopback_leads_only_after_its_wait(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.node.server.open_hosts", list)  # loopback counts as reachable from other hosts
    monkeypatch.setattr("replog.node.disk_guards.wiped_disk_detector.UNREACHABLE_WAIT_S", 3600.0)
    async with running_cluster(tmp_path, count=1, starts=False) as cluster:
        await cluster[1].start()
        await pass_time(1.0)
        assert cluster[1].node.replica.promise == BALLOT_ZERO
        shorten_founder_wait(monkeypatch)
        await cluster.leader()
