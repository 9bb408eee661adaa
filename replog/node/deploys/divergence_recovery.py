"""What a node does after a digest certificate has refuted its state: explain the difference, and get a snapshot (V6).

The node keeps voting, but does not lead, apply or answer until a snapshot has replaced its state. It would probably
lose again with the same code, so it then stays unready and avoids leading until its code comes into force. Each further
snapshot waits twice as long, because a snapshot costs its sender much work.
"""

from __future__ import annotations

import math
from typing import Final

from replog.apply.deploys.command_history import describe_difference
from replog.apply.deploys.verified_results import Refutation
from replog.node.event_log import EventLog
from replog.node.interface.applier_port import ApplierPort
from replog.node.settings import NodeOptions
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.messages import CompareReply, CompareRequest, Outbound
from replog.paxos.replica import Replica

from .result_agreement import Send

FIRST_BACKOFF_S: Final = 1.0
COMPARE_ATTEMPTS: Final = 4
"""How often the peers are asked to find the command. A peer answers only after applying the digest certificate."""


class DivergenceRecovery:
    """Recovers a node whose state digest differs from the cluster's: finds the differing command, fetches a snapshot.

    The node stays unready until the log names its code as the one in force.
    """

    def __init__(self, replica: Replica, options: NodeOptions, code: str, send: Send, log: EventLog) -> None:
        self._replica = replica
        self._options = options
        self._code = code
        self._send = send
        self._log = log
        self.finding = ""
        """Where this node's results differed from the certified ones, while it is unready for that reason."""
        self.times_refuted = 0
        self._is_located = False
        """Whether ``finding`` names a command."""
        self._refuted: ApplierPort | None = None
        """The applier whose results are being compared. It outlives its state for that purpose."""
        self._request = CompareRequest({})
        self._attempts = 0
        self._compare_at_s = self._fetch_at_s = math.inf
        self._backoff_s = 0.0
        self._refuted_at_s = -math.inf
        self._refutation: Refutation | None = None
        """Why the current state must be replaced."""

    @property
    def deadline_s(self) -> float:
        """The latest time for the next ``step``."""
        return min(self._compare_at_s, self._fetch_at_s)

    def on_refuted(self, applier: ApplierPort, refutation: Refutation, now_s: float) -> None:
        """Handle a wrong state digest: stop leading, find the command whose result differs, and schedule a snapshot."""
        self._replica.discard_state(applier.applied_through)
        self._refutation = refutation
        if refutation.is_outdated:
            versions = applier.versions
            machine_max = applier.local_versions.machine_max
            lacking = versions.newest_machine if versions.newest_machine > machine_max else versions.oldest_machine
            self._log.info("state_outdated", slot=refutation.first_slot, machine_version=lacking)
            self._fetch_at_s = now_s + self._replica.options.heartbeat_interval_s  # a peer's next flush may be needed
            return
        self.times_refuted += 1
        if not self.finding and now_s > self._refuted_at_s + self._options.verify_backoff_s_max:
            self._backoff_s = 0.0
        self._refuted_at_s = now_s
        self._replica.avoid_leading(is_avoided=True)
        self._log.warning(
            "state_refuted",
            first_slot=refutation.first_slot,
            last_slot=refutation.last_slot,
            code=self._code,
            certified_code=refutation.certified_code or "several",
            snapshot_in_s=self._backoff_s,
            next="if no member can send a snapshot, start one node with the previous code",
        )
        self._fetch_at_s = now_s + self._backoff_s
        self._backoff_s = min(max(2 * self._backoff_s, FIRST_BACKOFF_S), self._options.verify_backoff_s_max)
        if self._is_located:
            return
        self.finding = f"its code {self._code} computed other results than the cluster in {refutation.slots}"
        self._request = CompareRequest(applier.command_hashes(refutation.first_slot, refutation.last_slot))
        if self._request.hashes:
            self._refuted = applier
            self._attempts = 0
            self._compare_at_s = now_s

    def step(self, now_s: float, *, is_needed: bool, is_newer_state_known: bool) -> bool:
        """Ask the peers which command's result differs, or for a snapshot, if due. Return whether it asked for one.

        Args:
            is_needed: Whether this node's code is in force, and a snapshot would not be refuted again. That ends the
                backoff, and so does the lack of a leader.
            is_newer_state_known: Whether a member's state has a machine version that this node's code supports.
        """
        replica = self._replica
        if now_s >= self._compare_at_s:
            self._attempts += 1
            if self._attempts > COMPARE_ATTEMPTS:
                self._end_comparison()
            else:
                self._compare_at_s = now_s + replica.options.heartbeat_interval_s * self._attempts
                self._send(
                    [Outbound(node, self._request) for node, peer in replica.peers.items() if not peer.is_witness]
                )
        if self._refutation is not None and self._refutation.is_outdated:
            is_due = now_s >= self._fetch_at_s
            if is_due and not is_newer_state_known:
                self._fetch_at_s = now_s + replica.options.heartbeat_interval_s
                is_due = False
        else:
            is_due = self._fetch_at_s < math.inf and (now_s >= self._fetch_at_s or is_needed or replica.leader is None)
        if is_due:
            self._fetch_at_s = math.inf
            replica.fetch_snapshot()
            return True
        return False

    def on_reply(self, sender: NodeId, reply: CompareReply) -> None:
        """Report the first command whose results differ from those of a peer with a verified state."""
        theirs = reply.result
        applier = self._refuted
        if applier is None or (own := applier.command_result(theirs.slot, theirs.offset)) is None:
            return
        difference = describe_difference(own, theirs, applier.key_name)
        method = applier.command_method(own.slot, own.offset)
        self._log.warning(
            "results_differ",
            slot=own.slot,
            command=own.offset,
            method=method,
            reason=difference,
            code=self._code,
            peer=node_name(sender),
            peer_code=reply.code,
        )
        if self.finding:
            self._is_located = True
            place = f"command {own.offset} of slot {own.slot}"
            self.finding = (
                f"its code {self._code} computed another result than {node_name(sender)} (code {reply.code}) for "
                f"{place if method in ('', 'apply') else f'a call of {method} ({place})'}: {difference}"
            )
        self._end_comparison()

    def forget_difference(self) -> None:
        """Remove the key from ``finding``, because an erasure may cover it."""
        self._end_comparison()
        if self._is_located:
            self.finding = f"its code {self._code} computed other results than the cluster"

    def _end_comparison(self) -> None:
        self._refuted = None
        self._request = CompareRequest({})
        self._compare_at_s = math.inf

    def on_state_replaced(self) -> None:
        """Raise the alert if the snapshot replaces results that this node revealed and could not reproduce."""
        refutation, self._refutation = self._refutation, None
        self._fetch_at_s = math.inf
        if refutation is not None and refutation.is_by_record:
            first = refutation.first_slot
            last = refutation.last_slot
            self._log.warning("slots_unverified", first_slot=first, last_slot=last, code_in_force=self._code)

    def on_code_in_force(self) -> None:
        """Make the node ready again, because its state is valid and the log names its code as the one in force."""
        if self.finding:
            self.finding = ""
            self._is_located = False
            self._replica.avoid_leading(is_avoided=False)
