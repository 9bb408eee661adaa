"""What a node does for witnesses, which keep the log and no state.

Never: give one a row of the state.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import crc32c

from replog.apply.metadata import META_KEY, Meta, encode_meta, read_membership
from replog.errors import StorageError
from replog.paxos.ballot import BEFORE_LOG, NodeId
from replog.paxos.membership import newest
from replog.paxos.messages import SnapshotChunk
from replog.paxos.replica import Replica
from replog.paxos.values import encode_value
from replog.storage.log.interface import LogStore
from replog.storage.state.interface import BARE_KEY, GENESIS_KEY, MEMBERSHIP_KEY, StateStore
from replog.storage.state.read_only import records_beside

REASON: Final = "this node is a witness: it keeps the log and no state"


def is_misplaced(state: Path, log: LogStore) -> bool:
    """Whether the folder ``state`` is a witness's, and its node a member that is to keep one: it had another name then.

    There is nothing but a position in it. The node begins without, and fetches a state as anybody does who lost his.
    """
    try:
        with records_beside(state) as records:
            if records.get_record(BARE_KEY) is None:
                return False
            members = newest(log.recover().membership, read_membership(records))
    except (StorageError, OSError):
        return False  # whoever opens it says what is wrong
    return log.identity.node in {*members.members} - {*members.witnesses}


def floor_chunk(replica: Replica, store: StateStore, witness: NodeId, log_time_ms: int) -> SnapshotChunk | None:
    """What a witness installs in the place of a state: where its log goes on, and who the members are there.

    None: it may not go on yet, and asks again.
    """
    floor = replica.floor_for(witness, store.installed_through)
    if floor == BEFORE_LOG:
        return None
    records = {META_KEY: encode_meta(Meta(floor, log_time_ms)), BARE_KEY: b"1"}
    if genesis := store.get_record(GENESIS_KEY):
        records[GENESIS_KEY] = genesis
    if replica.membership.era:
        records[MEMBERSHIP_KEY] = encode_value(replica.membership)
    name, data = store.bare_state(floor, records)
    return SnapshotChunk(name, floor, 0, crc32c.crc32c(data), True, data)
