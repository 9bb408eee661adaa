"""Nodes of one cluster never report different genesis values. A node that cannot know the value reports none."""

from collections.abc import Callable

import pytest

from replog.apply.applier import Applier
from replog.apply.metadata import META_KEY, Meta, begin_new_timeline, encode_meta, flush
from replog.errors import StorageError
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.cluster_identity import Lineage
from replog.paxos.membership import Membership
from replog.paxos.values import NO_OP, Batch, encode_value, genesis_of
from replog.storage.state.interface import BARE_KEY, GENESIS_KEY, StateStore
from replog.storage.state.memory_store import MemoryStateStore
from tests.unit.node.machines import Ledger

FORGED = encode_value(Batch(500, []))[:-1] + b"no list"
LOG = (NO_OP, FORGED, *(encode_value(Batch(1_000 * second, [])) for second in range(1, 9)))
"""A no-op, a malformed batch that has no effect, and then eight valid batches."""
FIRST = genesis_of(LOG[2])
MIDDLE = 5


def apply_log(store: StateStore, through: int = len(LOG), *, is_witness: bool = False) -> StateStore:
    """Apply the log up to slot ``through`` with a new applier, flush, and return the store."""
    applier = Applier(Ledger(), store)
    if is_witness:
        applier.strip()
    while applier.applied_through < through:
        applier.apply(Slot(applier.applied_through + 1), LOG[applier.applied_through])
    assert applier.begin_flush()
    applier.flush()
    applier.end_flush()
    return store


def before(store: StateStore) -> StateStore:
    """Remove the genesis record, to simulate a store from a release that did not write one."""
    store.put_record(GENESIS_KEY, None)
    flush(store, store.durable_through)
    return store


def received(sender: StateStore) -> StateStore:
    """Return a new store that has installed a snapshot of ``sender``."""
    snapshot = sender.open_snapshot()
    return installed(snapshot.applied_through, snapshot.name, snapshot.read(0, 2**20)[0])


def resumed_witness_store(sender: StateStore) -> StateStore:
    """Return the store of a witness that resumes at slot ``MIDDLE`` from ``sender`` (``node.state_jobs.witnesses``)."""
    records = {META_KEY: encode_meta(Meta(Slot(MIDDLE), 1_000)), BARE_KEY: b"1"}
    if genesis := sender.get_record(GENESIS_KEY):
        records[GENESIS_KEY] = genesis
    return installed(Slot(MIDDLE), *sender.bare_state(Slot(MIDDLE), records))


def installed(through: Slot, name: bytes, data: bytes) -> StateStore:
    store = MemoryStateStore()
    store.begin_install(name)
    store.install_chunk(0, data)
    store.prepare_install(through)
    store.finish_install(through)
    return store


new = MemoryStateStore
WAYS: dict[str, tuple[Callable[[], StateStore], bytes]] = {
    "applied all of it": (lambda: apply_log(new()), FIRST),
    "was started again": (lambda: apply_log(apply_log(new(), MIDDLE)), FIRST),
    "was started again before the first command": (lambda: apply_log(apply_log(new(), 1)), FIRST),
    "received a state": (lambda: apply_log(received(apply_log(new(), MIDDLE))), FIRST),
    "received a state from before the first command": (lambda: apply_log(received(apply_log(new(), 1))), FIRST),
    "is of the release before": (lambda: apply_log(before(apply_log(new(), MIDDLE))), b""),
    "received a state of the release before": (lambda: apply_log(received(before(apply_log(new(), MIDDLE)))), b""),
    "is a witness": (lambda: apply_log(new(), is_witness=True), FIRST),
    "is a witness that was started again": (lambda: apply_log(apply_log(new(), MIDDLE, is_witness=True)), FIRST),
    "is a witness of the release before": (lambda: apply_log(before(apply_log(new(), MIDDLE, is_witness=True))), b""),
    "is a witness since it was started again": (lambda: apply_log(apply_log(new(), MIDDLE), is_witness=True), FIRST),
    "is a witness since the update": (lambda: apply_log(before(apply_log(new(), MIDDLE)), is_witness=True), b""),
    "is a witness that was taught": (lambda: apply_log(resumed_witness_store(apply_log(new(), MIDDLE))), FIRST),
    "is a witness that the release before taught": (
        lambda: apply_log(resumed_witness_store(before(apply_log(new(), MIDDLE)))),
        b"",
    ),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_node_reports_the_correct_genesis_or_none(way: str) -> None:
    """However a node got its state, it reports the genesis of the first batch or none at all."""
    make, expected = WAYS[way]
    assert Applier(Ledger(), make()).genesis == expected


def test_the_applier_stops_on_a_log_with_another_genesis() -> None:
    """The applier stops if the first batch contradicts the stored genesis, and nothing of that log becomes durable."""
    store = MemoryStateStore()
    store.put_record(GENESIS_KEY, genesis_of(LOG[3]))
    with pytest.raises(StorageError, match="copied from a different cluster with the same name"):
        apply_log(store)
    store.crash()
    assert store.durable_through == 0


def test_a_no_op_or_malformed_batch_has_no_genesis() -> None:
    """A no-op or a malformed batch has no genesis, so a reader of the log skips it just as an applier does."""
    assert [genesis_of(value) for value in LOG[:2]] == [b"", b""]


def test_a_restored_cluster_takes_its_genesis_from_the_next_batch() -> None:
    """After a restore, the founders take their genesis from the next batch.

    A witness that resumed at another position cannot know which batch was the first, so it reports none.
    """
    saved = apply_log(new(), MIDDLE)
    begin_new_timeline(saved, bytes(16))
    position = Applier(Ledger(), saved).applied_through
    nodes = [Applier(Ledger(), received(saved)) for _ in range(2)]
    nodes.append(Applier(Ledger(), resumed_witness_store(saved)))
    for node in nodes:
        assert node.genesis == b""
        for value in LOG[-2:]:
            node.apply(Slot(node.applied_through + 1), value)
    assert position > MIDDLE
    assert [node.genesis for node in nodes] == [genesis_of(LOG[-2])] * 2 + [b""]


FOUNDERS = Membership(1, (NodeId(1), NodeId(2), NodeId(3)))
SINCE = Membership(2, (NodeId(1), NodeId(2)), (), NodeId(4))


@pytest.mark.parametrize(
    "membership",
    [
        FOUNDERS,
        Membership(1, FOUNDERS.voters, (NodeId(4),)),
        SINCE,
        Membership(3, (NodeId(4),), (), NodeId(5)),
    ],
    ids=["a founder", "with a learner", "who knows a change", "who knows two"],
)
def test_members_with_different_membership_versions_accept_each_other(membership: Membership) -> None:
    """Members that know different membership versions must still connect, so that the lagging one can catch up."""
    own, other = Lineage.of(FIRST, FOUNDERS), Lineage.of(b"", membership)
    assert own.refusal_of(NodeId(1), NodeId(2), other) == other.refusal_of(NodeId(2), NodeId(1), own) == ""


def test_a_cluster_mismatch_error_advises_inspecting_before_deleting() -> None:
    """The refusal says to inspect both nodes before deleting anything, because either may have the wanted data."""
    own = Lineage.of(FIRST, FOUNDERS)
    for other in (Lineage(genesis_of(LOG[3])), Lineage(founders=(NodeId(2),))):
        refusal = own.refusal_of(NodeId(1), NodeId(2), other)
        assert "Delete nothing until" in refusal
        assert "`replog inspect DIR`" in refusal
