"""Simulated malicious clients that try to use other clients' sessions.

An adversary can reach every node and knows every session number and key. It holds its own secret and the secrets of
clients that authenticate with a certificate. No node may open, use or close another client's session for it, or accept
cluster-wide session settings from it.
"""

import random as random_module
from collections import Counter

import msgspec

from replog.apply.outcomes import SessionGone, SubmissionRefused
from replog.apply.submission_format import CloseSession, Commands, OpenSession, SessionSettings, Submission, session_key
from replog.paxos.ballot import NodeId
from replog.wire.client_messages import ClientMessage, MembersChanged, NodeMessage, NotLeader, Pong, Submit
from tests.simulator.checkers.linearizability import History
from tests.simulator.checkers.protocol import Violation, ViolationFound
from tests.simulator.host.client_connections import SimLink
from tests.simulator.host.host import Host
from tests.simulator.scheduler import Scheduler

from .client import SimulatedClient

_SETTINGS_SHARE = 0.1
"""The fraction of attempts in which the adversary also sends cluster-wide session settings."""


class SessionHijacker:
    """A client that impersonates other clients at random times."""

    def __init__(
        self,
        number: int,
        scheduler: Scheduler,
        hosts: dict[NodeId, Host],
        history: History,
        victims: list[SimulatedClient],
        mean_gap_s: float,
    ) -> None:
        self.count: Counter[str] = Counter()
        self._scheduler = scheduler
        self._hosts = hosts
        self._links: dict[NodeId, SimLink] = {}
        self._history = history
        self._victims = victims
        self._mean_gap_s = mean_gap_s
        self._random: random_module.Random = scheduler.stream(f"stranger {number}")
        self._settings_random = scheduler.stream(f"settings of stranger {number}")
        self.name = "client/stranger"
        self._secret = self._random.randbytes(16)
        self._key = session_key(self._secret, self.name)

    def start(self) -> None:
        self._scheduler.after(self._random.expovariate(1.0 / self._mean_gap_s), self._intrude)

    def _intrude(self) -> None:
        self.start()
        victim = self._random.choice(self._victims)
        host = self._hosts[self._random.choice(sorted(self._hosts))]
        if host.is_up and not host.is_foreign and victim.session:
            submission = self._forged(victim)
            self.count[f"stranger_{type(submission).__name__}"] += 1
            stolen = victim.identity.secret if victim.name else b""
            secret = self._random.choice((self._secret, self._secret, stolen))
            messages: list[ClientMessage] = [Submit(victim.session, msgspec.msgpack.encode(submission), secret)]
            if self._settings_random.random() < _SETTINGS_SHARE:
                messages.append(self._settings())
            self._link(host).receive(messages)

    def _link(self, host: Host) -> SimLink:
        link = self._links.get(host.node)
        if link is None or link.is_closed:
            link = self._links[host.node] = host.open_client(self)
        return link

    def _forged(self, victim: SimulatedClient) -> Submission:
        """Return a submission for the victim's session that uses either the adversary's key or the victim's."""
        key = self._random.choice((self._key, victim.identity.key))
        match self._random.randrange(4):
            case 0:
                return OpenSession(victim.identity.key)
            case 1:
                return CloseSession(victim.session, key)
        payload = b"stranger %d" % self._random.getrandbits(64)
        self._history.on_forged(payload)
        first = max(1, victim.next_sequence - self._random.randrange(3))
        return Commands(victim.session, first, first, [payload], key)

    def _settings(self) -> Submit:
        """Return a request to change the cluster-wide session settings, made with the adversary's own valid key."""
        self.count["stranger_SessionSettings"] += 1
        settings = msgspec.msgpack.encode(SessionSettings(1, 1, 1, self._key))
        self._history.on_forged(settings)
        return Submit(0, settings, self._secret)

    # --- FarEnd ---

    def carry(self, messages: list[NodeMessage], _frame_bytes: int) -> None:
        """Receive a frame from the node, and check that it reveals nothing from another client's session.

        The node may send the adversary only refusals and public information.
        """
        for message in messages:
            if not isinstance(message, SessionGone | SubmissionRefused | NotLeader | Pong | MembersChanged):
                raise ViolationFound(Violation("session isolation", f"an unauthorized client received {message!r}"))

    def on_closed(self) -> None:
        pass

    def on_killed(self) -> None:
        pass
