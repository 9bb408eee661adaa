"""A state that comes back begins a new life: nobody may take it for the one that it was saved from.

What that life did after the state was saved is not here, though clients may have been answered for it. So the new one
gives none of that life's places in the log a second time, and runs no command of an old session: whoever repeats one
that the state knows is answered as the first time, and of any other nobody can say whether it was done (``sessions``).
Two lives of one saved state have the same places; their logs are told apart by how they began (``values.genesis_of``).

Never: let numbers go back.
"""

from __future__ import annotations

from typing import Final

from replog.errors import Refused
from replog.paxos.ballot import Slot
from replog.storage.state.interface import GENESIS_KEY, MEMBERSHIP_KEY, StateStore

from .metadata import (
    Meta,
    Restored,
    read_meta,
    write_meta,
    write_restored,
    write_safe,
)

GAP_SLOTS: Final = 1_000_000_000
"""How far above the saved state the log goes on. The life before may have gone on for long after it was saved, and must
not have come so far: at 500 slots a second this is 23 days. A session's number has room for thousands of such gaps."""


def begin_new_life(store: StateStore, cluster: bytes) -> Meta:
    """Let the state in ``store`` go on as that of a cluster of its own, durably; returns where it stands.

    Parameters
    ----------
    store: nothing in it waits to be flushed.
    cluster: the id of the one that it comes from.

    Raises
    ------
    Refused: it has applied nothing.
    StorageError: it can't be written.
    """
    before = read_meta(store)
    if not before.applied_through:
        raise Refused("the state is that of a cluster that has not begun: there is nothing to bring back.")
    position = Slot(before.applied_through + GAP_SLOTS)
    meta = Meta(position, before.log_time_ms, before.digest, position, before.digest)
    write_meta(store, meta)
    write_restored(store, Restored(cluster, before.applied_through, before.log_time_ms, position))
    write_safe(store, None)
    store.put_record(MEMBERSHIP_KEY, None)
    store.put_record(GENESIS_KEY, None)
    flush(store, position)
    return meta


def flush(store: StateStore, applied_through: Slot) -> None:
    """Make everything written so far durable, at once. Raises ``StorageError``."""
    is_begun = store.begin_flush(applied_through)
    assert is_begun, "another flush is under way"
    store.flush()
    store.end_flush()
