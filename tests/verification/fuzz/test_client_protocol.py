"""With any node messages in any order, no client call hangs or completes twice.

``FUZZ_EXAMPLES=20000`` generates more examples (``make fuzz``).
"""

import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.apply.outcomes import SessionOpened
from replog.client.core.endpoints import Endpoints
from replog.client.core.protocol import ClientProtocol
from replog.client.core.reads import AdminRequest, Read
from replog.client.options import ClientOptions
from replog.client.pending_submits import Call
from replog.wire.client_messages import NodeMessage, StatusRequest
from replog.wire.codec import HEADER_BYTES, FrameError, Kind, decode_payload, encode_frame

from .test_live_driver import SETTINGS
from .wire_values import kinds_of, message_values

OPTIONS = ClientOptions()
FRAMES = st.lists(st.one_of(*map(message_values, kinds_of(NodeMessage))), min_size=1, max_size=4)


@pytest.mark.slow
@given(st.lists(FRAMES, max_size=8))
@SETTINGS
def test_arbitrary_node_messages_wake_each_caller_exactly_once(said: list[list[Any]]) -> None:
    """What can't be read ends the link; all else is heard, and each caller is woken once."""
    woken: list[object] = []
    chance = random.Random(1)
    conversation = ClientProtocol(woken.append, lambda: b"s" * 16, Endpoints(["a:1"], OPTIONS, chance), OPTIONS, chance)
    conversation.connection.dial(0.0)
    conversation.on_greeted(1, 0.0)
    asking = [
        *(Call([b"a", b"b"], 10.0) for _ in range(2)),
        *(Read(b"a", 10.0, is_stale=is_stale) for is_stale in (False, True)),
        AdminRequest(StatusRequest(conversation.reads.take_id()), 10.0),
    ]
    for asked in asking:
        match asked:
            case Call():
                conversation.session.add(asked)
            case Read():
                conversation.reads.add(asked)
            case AdminRequest():
                conversation.reads.ask(asked)
    conversation.take(0.0)
    conversation.on_messages([SessionOpened(conversation.session.identity.key, 2)], 0.0)
    for now_s, content in enumerate(said):
        conversation.take(now_s)
        try:
            messages = decode_payload(Kind.NODE, encode_frame(Kind.NODE, content)[HEADER_BYTES:], list)
        except FrameError:
            continue
        conversation.on_messages(messages, now_s)
    conversation.end_all("this is over")
    assert sorted(map(id, woken)) == sorted(map(id, asking))
