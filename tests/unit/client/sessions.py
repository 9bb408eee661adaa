"""A harness that connects a ``ClientSession`` to a real ``Applier``. Tests drop, repeat or refuse its submissions."""

from collections import deque
from math import inf
from random import Random

from replog.apply.applier import Applier
from replog.apply.metadata import write_settings
from replog.apply.outcomes import SubmissionRefused
from replog.apply.sessions.session_table import SessionOptions
from replog.apply.submission_format import CloseSession, Commands, OpenSession, SessionSettings, Submission
from replog.client.core.session import ClientSession
from replog.client.options import ClientOptions
from replog.client.pending_submits import Call, CallGroup
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch, encode_value
from replog.state_machine import Command, State, StateMachine, StateView
from replog.storage.state.memory_store import MemoryStateStore
from replog.wire.client_messages import NodeMessage, Submit, admit

NODE = 1
"""The default leader."""


def decoded(message: Submit) -> Submission:
    """Decode and validate a submission as a node would."""
    submission = admit(message)
    assert not isinstance(submission, SubmissionRefused), submission
    return submission


class Recorder(StateMachine):
    """Counts each payload and answers with it and its count; a payload that begins with ``!`` raises."""

    def apply(self, state: State, command: Command) -> bytes:
        if command.payload.startswith(b"!"):
            raise ValueError(command.payload.decode())
        count = int(state.get(b"n/" + command.payload, b"0")) + 1
        state.put(b"n/" + command.payload, b"%d" % count)
        return b"%s=%d" % (command.payload, count)

    def query(self, view: StateView, request: bytes) -> bytes:
        return view.get(b"n/" + request, b"0")


class SessionHarness:
    """A client session and the log that it writes to.

    The test decides whether each submission is committed (``commit``), refused (``refuse``) or dropped. Replies arrive
    reliably and in order until ``reconnect``.
    """

    def __init__(self, options: SessionOptions | None = None, client_options: ClientOptions | None = None) -> None:
        self.woken: list[Call | CallGroup] = []
        self._secrets = 0
        self.now_s = 0.0
        self.session = ClientSession(self.woken.append, self._new_secret, client_options or ClientOptions(), Random())
        self.session.on_connected(NODE)
        store = MemoryStateStore()
        if options is not None:
            write_settings(store, SessionSettings.of(options))
        self.applier = Applier(Recorder(), store, options)
        self.slot = 0
        self.time_ms = 1_000
        self.replies: deque[NodeMessage] = deque()
        self.sent: list[Submit] = []

    def _new_secret(self) -> bytes:
        self._secrets += 1
        return self._secrets.to_bytes(16, "big")

    # --- callers ---

    def call(self, *payloads: bytes, deadline_s: float = inf) -> Call:
        call = Call(payloads, deadline_s)
        self.session.add(call)
        return call

    def group(self, *payloads: bytes, deadline_s: float = inf) -> CallGroup:
        """Submit each payload as a call of its own, and return the group that they joined."""
        (group,) = {self.session.join(payload, deadline_s) for payload in payloads}
        return group

    # --- the connection ---

    def take(self) -> list[Submit]:
        """Return the submissions that the session sends now."""
        messages = self.session.take_submissions(self.now_s)
        self.sent += messages
        return messages

    def reconnect(self, node: int = NODE) -> list[Submit]:
        """Drop the undelivered replies, reconnect, and return the first submissions on the new connection."""
        self.replies.clear()
        self.session.on_disconnected()
        self.session.on_connected(node)
        return self.take()

    def wait_for_backoff(self) -> None:
        """Advance the clock to the end of the session's backoff delay."""
        if self.session.deadline_s < inf:
            self.now_s = self.session.deadline_s

    def commit(self, *messages: Submit) -> None:
        """Commit these submissions in one slot and queue the replies."""
        self.slot += 1
        value = encode_value(Batch(self.time_ms, [message.submission for message in messages]))
        keys = {decoded(message).key for message in messages}
        self.replies += [reply for key, reply, _ in self.applier.apply(Slot(self.slot), value) if key in keys]

    def refuse(self, message: Submit, code: str = "overloaded") -> None:
        """Queue a refusal of this submission."""
        first = getattr(decoded(message), "first_sequence", 0)
        self.replies.append(SubmissionRefused(message.session, first, code, f"because it is {code}"))

    def deliver_replies(self) -> None:
        """Deliver all queued replies."""
        while self.replies:
            self.deliver_one_reply()

    def deliver_one_reply(self) -> None:
        self.session.on_message(self.replies.popleft(), self.now_s)

    def open(self) -> int:
        """Open the session and return its id. A call must already be queued."""
        (opening,) = self.take()
        assert isinstance(decoded(opening), OpenSession)
        self.commit(opening)
        self.deliver_replies()
        return self.session.number

    def run(self, turns_max: int = 50) -> None:
        """Act as a healthy leader: commit and answer every submission until the session is idle."""
        for _ in range(turns_max):
            self.deliver_replies()
            self.wait_for_backoff()
            messages = self.take()
            if messages:
                self.commit(*messages)
            elif not self.replies:
                return

    def count(self, payload: bytes) -> int:
        """Return how often the state machine has applied this payload."""
        return int(self.applier.query(payload))


def commands(message: Submit) -> Commands:
    submission = decoded(message)
    assert isinstance(submission, Commands)
    return submission


def is_closing(message: Submit) -> bool:
    return isinstance(decoded(message), CloseSession)
