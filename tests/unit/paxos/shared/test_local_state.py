"""A node's local Paxos state: only the replica writes it, and its values never decrease."""

import ast
from pathlib import Path

import msgspec
import pytest

import replog.paxos
from replog.paxos.ballot import Slot
from replog.paxos.membership import Member, Membership
from tests.unit.paxos.build import N1, N2, N3, N4, THREE, local_state, recovered

WRITERS = {"replica.py", "local_state.py"}
CORE = Path(replog.paxos.__file__).parent


@pytest.mark.parametrize("name", ["on_chosen", "on_received", "on_applied"])
def test_moving_a_log_position_backwards_fails_an_assertion(name: str) -> None:
    """P7: a slot that is known chosen is never open again."""
    own = local_state(recovered(chosen_through=9, compacted_through=4))
    own.on_applied(Slot(9))
    with pytest.raises(AssertionError):
        getattr(own, name)(Slot(3))


def test_the_compaction_point_ignores_an_older_report() -> None:
    own = local_state(recovered(chosen_through=9, compacted_through=4))
    own.on_compacted(Slot(3))
    assert own.compacted_through == 4


def test_received_through_never_lags_chosen_through() -> None:
    """P8: ``received_through`` never lags ``chosen_through``, so the node requests no slot that it knows is chosen."""
    own = local_state()
    own.on_chosen(Slot(3))
    own.on_received(Slot(5))
    own.on_installed(Slot(4))
    assert (own.chosen_through, own.received_through, own.compacted_through, own.applied_through) == (4, 5, 4, 4)
    own.check_invariants()


def test_a_node_votes_only_if_it_is_a_voter_and_does_not_abstain() -> None:
    """P9: a membership change can give a node its vote back, but not a node that abstains."""
    own, damaged = local_state(), local_state(recovered(damaged_reason="the promise record is damaged"))
    assert (own.is_voting, damaged.is_voting) == (True, False)
    own.on_membership(Membership(2, (N2, N3), (N1,)), Slot(1))
    assert not own.is_voting
    for one in (own, damaged):
        one.on_membership(Membership(3, THREE.voters), Slot(1))
    assert (own.is_voting, damaged.is_voting) == (True, False)


@pytest.mark.parametrize("slot", [3, 12])
def test_compacted_and_unknown_slots_are_not_marked_for_repair(slot: int) -> None:
    """Compacted and unknown slots are not marked for repair."""
    own = local_state(recovered(chosen_through=9, compacted_through=5))
    own.on_damaged(Slot(slot))
    assert own.damaged == set()


def _writes(tree: ast.Module) -> list[str]:
    """Return the assignments to a field of a ``LocalState``, and the calls of its ``on_...`` methods."""
    found = []
    for node in ast.walk(tree):
        targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
        called = [node.func] if isinstance(node, ast.Call) else []
        for one in [*targets, *called]:
            if (
                isinstance(one, ast.Attribute)
                and ast.unparse(one.value).removeprefix("self.").lstrip("_") == "local_state"
            ):
                is_door = one.attr.startswith("on_")
                found += [ast.unparse(one)] if is_door or not called else []
    return found


@pytest.mark.parametrize("path", sorted(CORE.rglob("*.py")), ids=lambda path: path.stem)
def test_only_the_replica_module_modifies_the_local_state(path: Path) -> None:
    """A role that advanced a position by itself would get ahead of the other roles."""
    writes = _writes(ast.parse(path.read_text()))
    assert bool(writes) == (path.name == "replica.py")
    assert [write for write in writes if write.endswith("_through")] == [], "an assignment bypasses the assertions"


def test_a_node_abstains_if_the_membership_records_another_incarnation() -> None:
    """M7: a node abstains if the membership records another incarnation for it. If none is recorded, it votes."""
    known = Membership(2, THREE.voters, (), N4, (Member(N1, "a:1", b"first"),))
    for incarnation, is_voting in ((b"first", True), (b"second", False), (b"", True)):
        start = msgspec.structs.replace(recovered(membership=known), incarnation=incarnation)
        assert (own := local_state(start)).is_voting == is_voting
        assert bool(own.abstain_reason) != is_voting
    own = local_state(msgspec.structs.replace(recovered(), incarnation=b"second"))
    assert own.is_voting
    own.on_membership(known, Slot(1))
    assert (own.is_voting, "another directory" in own.abstain_reason) == (False, True)
    own.check_invariants()
