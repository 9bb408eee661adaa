"""The state stores the membership in force, because a snapshot's receiver has not read that slot (M12)."""

from replog.apply.applier import Applier
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.values import encode_value
from replog.storage.state.memory_store import MemoryStateStore
from tests.simulator.workload import RegisterWorkload

N1, N2, N3, N4 = (NodeId(n) for n in range(1, 5))
FOUNDERS, SECOND = Membership(1, (N1, N2, N3)), Membership(2, (N1, N2, N4), (), NodeId(5))


def applier(store: MemoryStateStore) -> Applier:
    return Applier(RegisterWorkload().machine(), store)


def test_the_initial_membership_is_not_stored_in_the_state() -> None:
    """The initial membership is not stored, so the state's bytes are unchanged until the first membership change."""
    store = MemoryStateStore()
    one = applier(store)
    one.apply(Slot(1), encode_value(FOUNDERS))
    assert one.begin_flush()
    assert (one.membership, store.get_record(b"membership")) == (None, None)


def test_a_membership_change_applies_only_with_the_next_version() -> None:
    """CAS, as in the core: a membership takes effect only if its version is the current one plus one."""
    one = applier(MemoryStateStore())
    rival, later = Membership(2, (N2, N3)), Membership(4, (N1,))
    for slot, value in enumerate((FOUNDERS, SECOND, rival, later, FOUNDERS), 1):
        one.apply(Slot(slot), encode_value(value))
    assert one.membership == SECOND


def test_the_membership_is_flushed_with_the_state() -> None:
    """The membership is flushed with the state, so it survives a crash."""
    store = MemoryStateStore()
    one = applier(store)
    one.apply(Slot(1), encode_value(SECOND))
    assert one.begin_flush()
    one.flush()
    one.end_flush()
    store.crash()
    again = applier(store)
    assert (again.applied_through, again.membership) == (1, SECOND)
