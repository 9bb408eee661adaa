"""The data that the fault workload writes, and the check that its acknowledged writes survived.

The workload prints a line as soon as a write call returns. After a disk fault, the directory must contain every write
that was printed before the fault. A write that was in flight may be present or absent.
"""

from pathlib import Path

import attrs
from crc32c import crc32c

from replog.paxos.ballot import BEFORE_LOG, Ballot, NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.recovered_state import RecoveredState
from replog.storage.datadir.layout import STATE_FOLDER, open_directory
from replog.storage.log.space import MIB, LogLimits
from replog.storage.state.lmdb_store import LmdbStateStore

NODE = NodeId(1)
CLUSTER = b"cluster of tests"
MEMBERSHIP = Membership(1, (NodeId(1), NodeId(2), NodeId(3)))
LIMITS = LogLimits(map_step_bytes=MIB, reserve_bytes=0, journal=False)
JOURNALED = LogLimits(map_step_bytes=MIB, reserve_bytes=0, journal=True)
RING_BYTES = 64 * 1024
"""A journal size that wraps about every ten records. Records above an eighth of it go directly to LMDB."""
CHOSEN_LAG = 3
TAIL_SLOTS = 24
KEYS = 40
FLUSH_SLOTS = 3


def ballot_of(slot: int) -> Ballot:
    """Return the ballot at which the workload promises and accepts ``slot``."""
    return Ballot(slot // 8 + 1, NODE)


def value_of(slot: int) -> bytes:
    """Return the value of ``slot``. Most are short, and some need overflow pages."""
    size = 9000 if slot % 9 == 0 else 40 + slot * 37 % 400
    return (b"%08d" % slot * (size // 8 + 1))[:size]


def record_of(slot: int) -> AcceptedSlot:
    value = value_of(slot)
    return AcceptedSlot(Slot(slot), ballot_of(slot), crc32c(value), value)


def row_of(slot: int) -> tuple[bytes, bytes]:
    """Return the row that applying ``slot`` writes to the state."""
    return b"key/%02d" % (slot % KEYS), b"%d " % slot * (1 + slot % 50)


@attrs.frozen
class Acknowledged:
    """The last write of each kind that the workload reported as durable."""

    promise: int = 0
    slot: int = 0
    state: int = 0

    @classmethod
    def read(cls, text: str) -> Acknowledged:
        """Parse the workload's output. A line without its newline does not count."""
        found: dict[str, int] = {}
        for line in text.splitlines(keepends=True):
            word, _space, number = line.partition(" ")
            if line.endswith("\n") and word in ("promise", "slot", "state"):
                found[word] = int(number)
        return cls(**found)


def check_log(directory: Path, said: Acknowledged, limits: LogLimits = LIMITS) -> RecoveredState:
    """Open the log as a starting node does, and check that it has every acknowledged write.

    The journal of a killed process is replayed, whether or not ``limits`` enables the journal.
    """
    held = open_directory(directory)
    try:
        store = held.open_log(limits)
        try:
            recovered = store.recover()
            assert recovered.damaged_reason == ""
            assert recovered.damaged_chosen == ()
            assert recovered.membership == MEMBERSHIP
            assert recovered.promise.round >= said.promise, "a promise was forgotten"
            last = max([recovered.chosen_through, *(record.slot for record in recovered.accepted)])
            assert last >= said.slot, f"slot {said.slot} was acknowledged and the log ends at {last}"
            assert recovered.compacted_through <= max(0, last - TAIL_SLOTS)
            for slot in range(recovered.compacted_through + 1, last + 1):
                assert store.read(Slot(slot), Slot(slot), slots_max=1, bytes_max=1) == [record_of(slot)]
        finally:
            store.close()
    finally:
        held.close()
    return recovered


def check_state(directory: Path, said: Acknowledged) -> Slot:
    """Open the state, and check that its rows, its position and the acknowledged writes agree."""
    store = LmdbStateStore.open(directory / STATE_FOLDER, map_step_bytes=MIB)
    try:
        through = store.durable_through
        assert through >= said.state, f"slot {said.state} was flushed and the state stands at {through}"
        rows = dict(row_of(slot) for slot in range(1, through + 1))
        assert dict(store.scan(b"", None)) == rows
        assert store.get_record(b"through") == (b"%d" % through if through > BEFORE_LOG else None)
    finally:
        store.close()
    return through
