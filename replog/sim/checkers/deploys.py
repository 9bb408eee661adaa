"""Checks that no deploy takes back a result (U3), and works out which code computed the history that survived.

Nodes with different code may compute different digests for a slot, but all digests that any node treats as verified
must be equal. The final replay runs each slot with the code that computed its verified digest, and compares every reply
and read with that (``linearizability.judge``).

The one exception is the documented limit: slots that a leader certified after it had found no trusted node.
"""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from replog.apply.verified_results import Basis, CodeState
from replog.paxos.ballot import NodeId, Slot, node_name
from replog.sim.code_versions import Behaviour

from .violations import violation


class _Origin(NamedTuple):
    """The inputs that produced a slot's state digest: the previous digest and the state machine's code."""

    digest_before: bytes
    behaviour: Behaviour


class DeployChecker:
    """Checks determinism across code deploys, by recording every state digest that any node computes for each slot.

    Args:
        verified: The verified digest after each slot. The protocol checker fills it.
    """

    def __init__(self, verified: dict[Slot, tuple[bytes, NodeId]]) -> None:
        self._verified = verified
        self._origins: defaultdict[Slot, dict[bytes, _Origin]] = defaultdict(dict)
        self._results: dict[tuple[Slot, _Origin], tuple[bytes, NodeId]] = {}
        self._unverifiable: dict[Slot, range] = {}
        """For each slot with a certificate that no trusted node supported, the slots whose results it may change."""
        self._newest = CodeState()

    def on_computed(self, node: NodeId, slot: Slot, before: bytes, digest: bytes, behaviour: Behaviour) -> None:
        """Check that the same code gives the same result from the same state."""
        origin = _Origin(before, behaviour)
        self._origins[slot].setdefault(digest, origin)
        known, other = self._results.setdefault((slot, origin), (digest, node))
        if known != digest:
            raise violation(
                "equal digest",
                f"{node_name(node)} and {node_name(other)} ran slot {slot} with the same code and state, "
                "but got different state digests",
            )

    def on_certificate(self, slot: Slot, before: CodeState, after: CodeState) -> None:
        """Record the state digest that the log entries of ``slot`` declared correct (a certificate)."""
        if after.certified_slot > self._newest.certified_slot:
            self._newest = after
        if after.basis is Basis.UNVERIFIED and slot not in self._unverifiable:
            slots = self._unverifiable[slot] = range(before.certified_slot + 1, slot)
            for number in slots:
                self._verified.pop(Slot(number), None)

    def is_overruled(self, slot: Slot, applied_through: Slot) -> bool:
        """Return whether the leader overruled the results of ``slot`` in a log entry after ``applied_through``.

        The leader does that if no remaining node computed the slot with the code that was in force.
        """
        return any(applied_through < at and slot in slots for at, slots in self._unverifiable.items())

    def may_be_taken_back(self, slot: int) -> bool:
        """Return whether a result of ``slot`` that a client received may have been replaced after a code deploy.

        That is so if nodes computed different results, and the leader had to choose one without verifying it.
        """
        return len(self._origins[Slot(slot)]) > 1 and any(slot in slots for slots in self._unverifiable.values())

    def behaviour_at(self, slot: Slot) -> Behaviour | None:
        """Return the state machine code that computed the verified digest of ``slot``, or None if it has none."""
        digest, _ = self._verified.get(slot, (b"", None))
        origin = self._origins[slot].get(digest)
        return None if origin is None else origin.behaviour

    def certified_history(self) -> dict[Slot, tuple[bytes, Behaviour]]:
        """Return each slot's digest up to the newest one logged as correct, with the code that computed it."""
        history: dict[Slot, tuple[bytes, Behaviour]] = {}
        digest = self._newest.certified_digest
        for number in range(self._newest.certified_slot, 0, -1):
            origin = self._origins[Slot(number)][digest]
            history[Slot(number)], digest = (digest, origin.behaviour), origin.digest_before
        return history
