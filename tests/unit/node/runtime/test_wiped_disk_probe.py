"""How a new founder reads the status of another founder."""

from __future__ import annotations

from unittest import mock

from replog.node.runtime.wiped_disk_probe import WipedDiskProbe
from replog.paxos.ballot import NodeId
from replog.wire.client_messages import Status


def test_the_first_release_answers_although_its_status_has_no_next_node() -> None:
    report = b'{"node":"n2","cluster_id":"00","membership_version":1,"voters":["n1","n2","n3"]}'
    probe = WipedDiskProbe(mock.Mock(node=1), mock.Mock(), mock.Mock(credentials=None), mock.Mock())
    answered = probe._decode(NodeId(2), mock.Mock(reply=Status(1, report), welcome=mock.Mock(node=2)))
    assert answered is not None
    assert (answered.is_removed, answered.is_omitted) == (False, False)
