"""How a new founder reads the status of another founder."""

from __future__ import annotations

from unittest import mock

import pytest

from replog.node.disk_guards.wiped_disk_probe import WipedDiskProbe
from replog.paxos.ballot import NodeId
from replog.wire.client_messages import Status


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
