"""Run ``decision`` round after round until a blank data directory is formatted."""

import math
import random
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, assert_never

import msgspec
import trio

from replog.errors import ConfigError
from replog.net.tls.expiry_log import ExpiryLog
from replog.node.event_log import EventLog
from replog.node.settings import ReplicaConfig
from replog.node.tls_policy import TlsPolicy
from replog.paxos.ballot import node_name
from replog.storage.datadir.bootstrap_marker import CandidateDirectory
from replog.storage.datadir.create import cluster_bytes
from replog.wire.codec import Hello

from .decision import Answer, Candidate, Format, Join, Running, Wait, caller_shows_cluster, decide, shows_cluster
from .listener import CandidateListener
from .requests import ask_all, placement_of, request_change

ROUND_INTERVAL_S: Final = 0.5
REPEAT_REASON_S: Final = 60.0
"""How often an unchanged reason for waiting is logged."""
_random = random.SystemRandom()


class WaitLog:
    """Logs why a node waits: when the reason changes, and otherwise once a minute."""

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._reason = ""
        self._logged_s = -math.inf

    def note(self, reason: str) -> None:
        """Log ``reason`` unless it was logged recently."""
        if reason != self._reason or trio.current_time() >= self._logged_s + REPEAT_REASON_S:
            self._reason = reason
            self._logged_s = trio.current_time()
            self._log.warning("bootstrap_waiting", reason=reason)


async def pause() -> None:
    """Sleep before a bootstrapping node polls the others again.

    The jitter separates nodes that request a membership change at the same time.
    """
    await trio.sleep(ROUND_INTERVAL_S * _random.uniform(0.5, 1.0))


class BlankStart:
    """Founds or joins a cluster for a node with an empty data directory. ``run`` needs a running ``listener``."""

    def __init__(self, config: ReplicaConfig, directory: CandidateDirectory, trust: TlsPolicy, log: EventLog) -> None:
        self._config = config
        self._directory = directory
        self._trust = trust
        self._log = log
        self._expiries = ExpiryLog(log)
        self._placement = placement_of(config.bootstrap)
        self._cluster = cluster_bytes(config.bootstrap.cluster)
        published = Candidate(directory.incarnation, directory.has_seen_cluster)
        self.listener = CandidateListener(self._cluster, trust, published, self._on_member_called)

    async def run(self) -> None:
        """Return once the directory is formatted. This waits indefinitely, and logs why.

        Raises:
            Refused, StorageError: The directory cannot be written.
        """
        placement = self._placement
        listener = self.listener
        waits = WaitLog(self._log)
        listened_at_s = trio.current_time() + self._config.bootstrap.founding_delay_s
        answers: Mapping[str, Answer] = {}
        while True:
            self._reload_certificates()
            has_listened = trio.current_time() >= listened_at_s
            answers = await ask_all(self._addresses_to_ask(answers.values()), self._cluster, self._trust)
            if shows_cluster(answers):
                self._note_cluster()
            match step := decide(placement, listener.published, answers, has_listened=has_listened):
                case Format():
                    self._format(step)
                    self._log.info("bootstrap_founded", node=node_name(step.node), founders=len(placement.founders))
                    return
                case Join():
                    endpoints = [address for address, answer in answers.items() if isinstance(answer, Running)]
                    if not (problem := await request_change(step.change, endpoints, self._config.tls)):
                        self._format(step.then)
                        replaces = ", ".join(map(node_name, step.replaces))
                        self._log.info("bootstrap_joined", node=node_name(step.then.node), replaces=replaces)
                        return
                    listener.reason = f"joining the cluster failed and is retried: {problem}"
                case Wait():
                    listener.reason = step.reason
                    listener.published = msgspec.structs.replace(listener.published, proposal=step.proposal)
                case _:
                    assert_never(step)
            waits.note(listener.reason)
            await pause()

    def _addresses_to_ask(self, last_answers: Iterable[Answer]) -> list[str]:
        """Return the addresses to poll: the other founders, and the members that the previous poll revealed."""
        addresses = list(self._placement.founders.values())
        for answer in last_answers:
            if isinstance(answer, Running):
                addresses += [member.address for member in answer.membership.described]
        return [address for address in dict.fromkeys(addresses) if address not in ("", self._placement.address)]

    def _reload_certificates(self) -> None:
        """Pick up renewed certificates, because a wait can outlast one. Unusable files leave the old ones in use."""
        if (credentials := self._trust.credentials) is not None:
            with suppress(ConfigError):
                credentials.reload()
            self._expiries.warn_if_overdue(str(credentials.own.principal), credentials.chain)

    def _on_member_called(self, hello: Hello) -> None:
        if caller_shows_cluster(self._placement, hello.incarnation, hello.lineage.genesis):
            self._note_cluster()

    def _note_cluster(self) -> None:
        if not self._directory.has_seen_cluster:
            self._directory.note_cluster()
            self.listener.published = Candidate(self._directory.incarnation, has_seen_cluster=True)

    def _format(self, step: Format) -> None:
        peers = [member for member in (*step.membership.described, *step.retired) if member.node != step.node]
        self._directory.format(
            node=step.node, cluster=self._cluster, membership=step.membership, genesis=step.genesis, peers=peers
        )
