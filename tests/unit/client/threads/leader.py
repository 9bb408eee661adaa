"""A scripted leader with sessions, which runs in a thread so that tests can call it from the main thread."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from anyio.from_thread import start_blocking_portal

from replog.apply.outcomes import Replies, SessionOpened
from replog.apply.submission_format import CloseSession, Commands, OpenSession, decode_submission
from replog.paxos.ballot import Slot
from replog.wire.client_messages import Query, QueryAnswers, Submit

from ..scripted_nodes import ScriptedConnection, scripted_nodes


class Leader:
    """Runs each command once and in order, and echoes commands and queries. The command ``fail`` raises."""

    def __init__(self) -> None:
        self.address = ""
        self.connections: list[ScriptedConnection] = []
        self.sessions: dict[int, list[bytes]] = {}
        """The commands that each session has run."""
        self.closed: list[int] = []
        self.faults: list[str] = []
        """Violations of the protocol by the client."""
        self.intercept: Callable[[ScriptedConnection, bytes], bool] = lambda _connection, _payload: False
        """Called after a command or query has run. If it returns True, the leader sends no reply."""
        self.in_thread: Callable[..., object]
        self._numbers = itertools.count(1)
        self._keys: dict[bytes, int] = {}

    @property
    def commands(self) -> list[bytes]:
        return [payload for payloads in self.sessions.values() for payload in payloads]

    async def serve(self, connection: ScriptedConnection) -> None:
        self.connections.append(connection)
        connection.welcome()
        while True:
            for message in await connection.receive():
                if isinstance(message, Submit):
                    self._on_submission(connection, decode_submission(message.submission))
                elif not isinstance(message, Query):
                    connection.answer(message)
                elif not self.intercept(connection, message.requests[0]):
                    connection.send(QueryAnswers(message.first_id, Slot(1), message.requests))

    def _on_submission(self, connection: ScriptedConnection, submission: object) -> None:
        match submission:
            case OpenSession(key=key):
                number = self._keys.setdefault(key, next(self._numbers))
                self.sessions.setdefault(number, [])
                connection.send(SessionOpened(key, number))
            case CloseSession(session=number):
                self.closed.append(number)
            case Commands(session=number, first_sequence=first, payloads=payloads):
                ran = self.sessions[number]
                repeated = ran[first - 1 : first - 1 + len(payloads)]
                if first > len(ran) + 1 or repeated != payloads[: len(repeated)]:
                    self.faults.append(f"{payloads!r:.100} from number {first}, after {ran[-3:]!r:.100} of {len(ran)}")
                ran += payloads[len(repeated) :]
                if not self.intercept(connection, payloads[0]):
                    failed = [index for index, payload in enumerate(payloads) if payload == b"fail"]
                    connection.send(Replies(number, first, Slot(1), 0, payloads, failed))


@contextmanager
def running_leader() -> Iterator[Leader]:
    leader = Leader()
    with (
        start_blocking_portal("trio") as portal,
        portal.wrap_async_context_manager(scripted_nodes(leader.serve)) as nodes,
    ):
        leader.address, leader.in_thread = nodes[0].address, portal.call
        yield leader
    assert not leader.faults
