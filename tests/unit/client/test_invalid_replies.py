"""Invalid replies from a node reach the caller as errors that it can handle."""

import pytest
import trio

from replog.client import connect
from replog.errors import Unavailable
from replog.wire.client_messages import (
    ChangeMembersRequest,
    NodeMessage,
    Query,
    QueryRefused,
    Status,
    StatusRequest,
    TransferAnswer,
    TransferRequest,
)

from .scripted_nodes import ScriptedConnection, scripted_nodes

TIMEOUT_S = 5.0


@pytest.mark.parametrize("is_other_kind", [True, False])
async def test_an_invalid_reply_raises_unavailable(is_other_kind: bool) -> None:
    """A reply of the wrong type, or one that cannot be decoded, raises ``Unavailable``.

    Such a reply may come from a later release.
    """

    async def lies(connection: ScriptedConnection) -> None:
        connection.welcome()
        while True:
            for message in await connection.receive():
                match message:
                    case StatusRequest() if is_other_kind:
                        connection.send(TransferAnswer(message.request, True, ""))
                    case StatusRequest() | TransferRequest() | ChangeMembersRequest():
                        connection.send(Status(message.request, b"no report"))

    async with scripted_nodes(lies) as (node,), connect([node.address]) as client:
        for call in (client.status, client.members, client.transfer_leadership):
            with trio.fail_after(TIMEOUT_S), pytest.raises(Unavailable, match=r"unexpected reply|can't be decoded"):
                await call()


async def test_the_client_reconnects_if_a_node_refuses_more_reads_than_were_sent() -> None:
    """The client reconnects if a node refuses more reads than were sent.

    Iterating over the 2**40 refused ids would block the program's event loop.
    """

    async def refuses(connection: ScriptedConnection) -> None:
        connection.welcome()
        while True:
            for message in await connection.receive():
                answer: NodeMessage = QueryRefused(1, 2**40, "not_leader", "")
                if isinstance(message, Query) and connection.node.connections_accepted == 1:
                    connection.send(answer)
                else:
                    connection.answer(message)

    async with scripted_nodes(refuses) as (node,), connect([node.address]) as client:
        assert await client.query(b"a", timeout=TIMEOUT_S) == b"answer"
        assert node.connections_accepted == 2
