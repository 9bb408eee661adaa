"""Checks that no deploy takes back a result (U3), and works out which code computed the history that survived.

Nodes with different code may compute different digests for a slot, but all digests that any node treats as verified
must be equal. The final replay runs each slot with the code that computed its verified digest, and compares every reply
and read with that (``linearizability.judge``).

The exceptions are the documented limits. They concern only slots that a leader certified without a trusted node:
below cluster version 11, after a node lost its record of those slots, or on an operator's request. The alert in any
other case is a violation too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from replog.apply.deploys.verified_results import Basis, CodeState
from replog.apply.deploys.versions import REVEALED_RECORDS
from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot, node_name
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
        """For each slot with a digest certificate that no trusted node supported, the slots that it may change."""
        self._unrevealed: dict[Slot, range] = {}
        """The same for those that rely on the members' records, and so may change no revealed result."""
        self._record_lost_through = BEFORE_LOG
        """Up to this slot, a record was lost or an operator went on without one."""
        self._hold_lost_through = BEFORE_LOG
        self._commands_had: defaultdict[NodeId, set[str]] = defaultdict(set)
        self._common_results: dict[tuple[Slot, bytes], tuple[bytes, NodeId]] = {}
        self._newest = CodeState()
        self._in_force = (BEFORE_LOG, "")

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

    def on_started(self, node: NodeId, commands: Iterable[str]) -> None:
        """Record the commands of the code that a node has loaded."""
        self._commands_had[node].update(commands)

    def on_commands_added(self, slot: Slot, added: frozenset[str], members: Iterable[NodeId]) -> None:
        """Check that each member has run code with the commands that ``slot`` allows."""
        for member in members:
            if lacking := added - self._commands_had[member]:
                text = f"slot {slot} allows the command {min(lacking)}, which {node_name(member)} has never had"
                raise violation("added command", text)

    def on_computed_without_new_commands(self, node: NodeId, slot: Slot, before: bytes, digest: bytes) -> None:
        """Check that code with and without an added command gives the same result while the log refuses the command."""
        known, other = self._common_results.setdefault((slot, before), (digest, node))
        if known != digest:
            names = f"{node_name(node)} and {node_name(other)}"
            raise violation("added command", f"{names} differ in slot {slot}, although no new command is allowed")

    def is_first_run(self, slot: Slot, behaviour: Behaviour) -> bool:
        """Return whether this code is not known to have computed ``slot`` on any node."""
        return all(origin.behaviour != behaviour for origin in self._origins.get(slot, {}).values())

    def on_hold_lost(self, held_through: Slot) -> None:
        """Excuse the results up to ``held_through`` that a node had promised to hold back before it lost its record."""
        self._hold_lost_through = max(self._hold_lost_through, held_through)
        self._excuse_lost_holds()

    def on_doubt(self, through: Slot) -> None:
        """Allow the alert for slots up to ``through``: a node lost its record, or an operator does without it."""
        self._record_lost_through = max(self._record_lost_through, through)

    def on_code_state(self, slot: Slot, state: CodeState) -> None:
        """Record the code that is in force after ``slot``."""
        self._in_force = max(self._in_force, (slot, state.in_force))

    @property
    def code_in_force(self) -> str:
        return self._in_force[1]

    def on_certificate(self, slot: Slot, before: CodeState, after: CodeState, cluster_version: int) -> None:
        """Record the state digest that the log entries of ``slot`` declared correct (a digest certificate)."""
        if after.certified_slot > self._newest.certified_slot:
            self._newest = after
        slots = range(before.certified_slot + 1, slot)
        if after.basis is Basis.UNREVEALED:
            self._unrevealed[slot] = slots
            self._excuse_lost_holds()
        elif after.basis is Basis.UNVERIFIED:
            if cluster_version >= REVEALED_RECORDS and slots.start > self._record_lost_through:
                raise violation(
                    "no false alert",
                    f"slot {slot} declares slots {slots.start} to {after.certified_slot} unverified, although every "
                    "node has its record of them and no operator asked to go on",
                )
            self._excuse(slot, slots)

    def _excuse_lost_holds(self) -> None:
        for slot, slots in self._unrevealed.items():
            if slots.start <= self._hold_lost_through:
                self._excuse(slot, slots)

    def _excuse(self, certified_in: Slot, slots: range) -> None:
        if certified_in not in self._unverifiable:
            self._unverifiable[certified_in] = slots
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
        do_results_differ = len(self._origins[Slot(slot)]) > 1
        return do_results_differ and any(slot in slots for slots in self._unverifiable.values())

    def behaviour_at(self, slot: Slot) -> Behaviour | None:
        """Return the state machine code that computed the verified digest of ``slot``, or None if it has none."""
        if slot not in self._verified:  # every node may have verified it before it applied the overruling certificate
            return self.certified_history().get(slot, (b"", None))[1]
        origin = self._origins[slot].get(self._verified[slot][0])
        return None if origin is None else origin.behaviour

    def certified_history(self) -> dict[Slot, tuple[bytes, Behaviour]]:
        """Return each slot's digest up to the newest one logged as correct, with the code that computed it."""
        return self._history_to(self._newest.certified_slot, self._newest.certified_digest)

    def surviving_history(self) -> dict[Slot, tuple[bytes, Behaviour]]:
        """Return ``certified_history``, continued up to the newest digest that a node has verified."""
        slot = max(self._verified, default=BEFORE_LOG)
        if slot <= self._newest.certified_slot:
            return self.certified_history()
        return self._history_to(slot, self._verified[slot][0])

    def _history_to(self, last: Slot, digest: bytes) -> dict[Slot, tuple[bytes, Behaviour]]:
        history: dict[Slot, tuple[bytes, Behaviour]] = {}
        for number in range(last, 0, -1):
            origin = self._origins[Slot(number)][digest]
            history[Slot(number)] = (digest, origin.behaviour)
            digest = origin.digest_before
        return history
