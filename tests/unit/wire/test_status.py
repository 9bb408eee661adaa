"""The wire encoding of a node's status."""

import json

import pytest

from replog.wire.codec import FrameError
from replog.wire.status import NodeStatus, decode_status, encode_status


def test_a_status_report_round_trips() -> None:
    """Every kind of field survives the wire."""
    status = NodeStatus(
        node="n1",
        cluster_id="aa" * 16,
        role="leader",
        chosen_through=2**40,
        is_voting=False,
        sync_p99_ms=1.5,
        members={"n1": "10.0.0.1:7101"},
        voters=["n1"],
        counters={"turns": 3},
    )
    assert decode_status(encode_status(status)) == status


def test_unknown_keys_are_ignored_and_missing_keys_take_defaults() -> None:
    """Unknown keys are ignored, and missing keys take their defaults."""
    report = json.dumps({"node": "n2", "cluster_id": "aa", "mood": "calm"}).encode()
    assert decode_status(report) == NodeStatus(node="n2", cluster_id="aa")


@pytest.mark.parametrize(
    "report", [b"", b"1", b"[]", b"{}", b"\xff", b'{"node": "n1", "cluster_id": "a", "members": 3}']
)
def test_an_invalid_status_report_raises_frame_error(report: bytes) -> None:
    """An invalid status report from a peer raises ``FrameError``."""
    with pytest.raises(FrameError, match="report"):
        decode_status(report)
