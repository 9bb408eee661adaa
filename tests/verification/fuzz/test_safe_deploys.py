"""Arbitrary messages and log entries of safe deploys crash neither a node nor an applier."""

from __future__ import annotations

import os
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from replog.apply.submission_format import VerificationEntry
from replog.node.interface.events import PeerMessages
from replog.node.interface.validation import check_peer_messages
from replog.paxos.ballot import NodeId
from replog.paxos.messages import DigestReport, VerificationMessage
from replog.wire.codec import HEADER_BYTES, FrameError, Kind, decode_payload, encode_frame
from tests.unit.apply.test_verified_results import Log, flush
from tests.verification.scenarios.interpreter import ScenarioInterpreter

from .wire_values import kinds_of, message_values

pytestmark = pytest.mark.slow

EXAMPLES = int(os.environ.get("FUZZ_EXAMPLES", "40"))
SETTINGS = settings(
    max_examples=EXAMPLES, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large]
)
ENTRIES = st.one_of(*map(message_values, kinds_of(VerificationEntry)))


@pytest.mark.parametrize("kind", kinds_of(VerificationMessage), ids=lambda kind: kind.__name__)
def test_no_message_crashes_a_node_while_replies_are_guarded(kind: type[msgspec.Struct]) -> None:
    """The messages come in the name of n3, which is down. The other two nodes go on serving."""

    @given(st.lists(message_values(kind), min_size=1, max_size=3), st.integers(1, 2))
    @settings(SETTINGS, max_examples=max(5, EXAMPLES // 8))
    def run(content: list[Any], number: int) -> None:
        stage = ScenarioInterpreter()
        for command in ("leading n1 of 3 verified=1", "crash n2,n3", "deploy n2 harmless", "until guarded n1,n2"):
            stage.play(command)
        host = stage.hosts[NodeId(number)]
        try:
            messages = decode_payload(Kind.PEER, encode_frame(Kind.PEER, content)[HEADER_BYTES:], list)
            check_peer_messages(NodeId(3), messages, host.driver.replica.promise)
        except FrameError:
            return
        ballot = host.driver.replica.promise
        messages = [
            msgspec.structs.replace(one, ballot=ballot) if type(one) is DigestReport else one for one in messages
        ]
        host.put(PeerMessages(NodeId(3), messages))
        stage.play("submit n1 a")
        stage.play("until reply a line 1")

    run()


@given(st.lists(st.lists(ENTRIES, max_size=3), max_size=6), st.booleans())
@SETTINGS
def test_all_appliers_reach_the_same_code_state_for_any_entries(slots: list[list[Any]], extends: bool) -> None:
    """What the log says about code depends neither on a node's own code nor on its restarts."""
    log = Log()
    for entries in slots:
        log.add(b"reply")
        base = log.old.code_state.certified_digest
        for entry in entries:
            if extends and isinstance(entry, list) and len(entry) > 3:
                entry[1] = base  # otherwise nearly every certificate would be void
        log.append([msgspec.msgpack.encode(entry) for entry in entries])
        assert log.old.code_state == log.new.code_state
        assert log.old.committed_through <= log.old.applied_through
    flush(log.old)
    assert log.open("old").code_state == log.new.code_state
