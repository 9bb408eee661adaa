"""A client repeats a call that has had no effect because an index is not ready, until its timeout."""

from functools import partial

import pytest
import trio

from replog import blocking
from replog.apply.outcomes import Replies
from replog.apply.submission_format import Commands, decode_submission
from replog.client import connect, index_wait
from replog.errors import CommandFailed, IndexNotReady, Unavailable, error_text
from replog.paxos.ballot import Slot
from replog.wire.client_messages import Query, QueryAnswers, Submit

from .scripted_nodes import SESSION, ScriptedConnection, scripted_nodes

NOT_READY = error_text(IndexNotReady("the index by_name is not ready"))


def failing(errors: list[bytes]):
    """Return the script of a leader that fails one call with each of the errors, and then answers."""

    async def script(connection: ScriptedConnection) -> None:
        connection.welcome()
        while True:
            for message in await connection.receive():
                submission = decode_submission(message.submission) if isinstance(message, Submit) else None
                if errors and isinstance(message, Query):
                    connection.send(QueryAnswers(message.first_id, Slot(1), [errors.pop()], [0]))
                elif errors and isinstance(submission, Commands):
                    connection.send(Replies(SESSION, submission.first_sequence, Slot(1), 0, [errors.pop()], [0]))
                else:
                    connection.answer(message)

    return script


@pytest.mark.slow
@pytest.mark.parametrize("method", ["submit", "read"])
@pytest.mark.parametrize("is_blocking", [False, True])
async def test_only_a_call_that_waits_for_an_index_is_repeated(method: str, is_blocking: bool) -> None:
    def call_blocking(address: str) -> object:
        with blocking.connect([address]) as client:
            return getattr(client, method)(b"call", timeout=60)

    errors = [b"KeyError: 1", NOT_READY]
    async with scripted_nodes(failing(errors)) as (node,), connect([node.address]) as client:
        call = partial(getattr(client, method), b"call", timeout=60)
        with pytest.raises(CommandFailed, match="KeyError"):
            await (trio.to_thread.run_sync(call_blocking, node.address) if is_blocking else call())


def test_a_call_without_time_for_another_attempt_is_safe_to_retry() -> None:
    error = CommandFailed("the command failed", text=NOT_READY.decode())
    index_wait.raise_unless_repeatable(error, 1.0)
    with pytest.raises(Unavailable, match="by_name is not ready"):
        index_wait.raise_unless_repeatable(error, index_wait.INDEX_PAUSE_S)
