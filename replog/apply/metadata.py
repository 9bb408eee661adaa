"""The Applier's own records beside a state: their keys, and what is in them.

They are durable with the state and travel with it, to peers and into backups. The sessions' are in ``sessions``.

A state that comes back begins a new life: nobody may take it for the one that it was saved from.

What that life did after the state was saved is not here, though clients may have been answered for it. So the new one
gives none of that life's places in the log a second time, and runs no command of an old session: whoever repeats one
that the state knows is answered as the first time, and of any other nobody can say whether it was done (``sessions``).
Two lives of one saved state have the same places; their logs are told apart by how they began (``values.genesis_of``).

Never: let numbers go back.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final, Protocol

import msgspec

from replog.errors import Refused, StorageError
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.membership import Membership
from replog.paxos.values import decode_membership, encode_value, genesis_of
from replog.storage.state.interface import GENESIS_KEY, MEMBERSHIP_KEY, StateStore
from replog.storage.state.read_only import records_beside

from .compatibility import APPLY_VERSION
from .sessions import SessionOptions
from .submissions import SessionSettings

META_KEY: Final = b"meta"
SESSION_PREFIX: Final = b"session/"
_RESTORED_KEY: Final = b"restored"
_SAFE_KEY: Final = b"safe"
_SETTINGS_KEY: Final = b"settings"


class Records(Protocol):
    """Where they are read: a ``StateStore``, or a state that is only looked at."""

    def get_record(self, key: bytes) -> bytes | None: ...


class Meta(msgspec.Struct, array_like=True):
    """Where the state stands, and which version of the replicated machine wrote it (none said: one before this)."""

    applied_through: Slot = BEFORE_LOG
    log_time_ms: int = 0
    digest: bytes = b""
    checkpoint_slot: Slot = BEFORE_LOG
    checkpoint_digest: bytes = b""
    apply_version: int = APPLY_VERSION


class Restored(msgspec.Struct, array_like=True, frozen=True):
    """The life before this one, from which the state was brought back.

    Parameters
    ----------
    cluster: its id.
    slot: its last one that is here; whatever it did after that is not.
    log_time_ms: its log time there.
    position: where this life began, far above ``slot``.
    has_resumed: whether log time has gone on since, perhaps after days.
    """

    cluster: bytes
    slot: Slot
    log_time_ms: int
    position: Slot
    has_resumed: bool = False


class Safe(msgspec.Struct, array_like=True, frozen=True):
    """What of this cluster is kept outside it, as far as this node was told.

    Parameters
    ----------
    backup_time_ms: when this node was told of the last good backup, by its own clock; 0: never.
    archived_through: the last slot of the log that is in an archive; 0: none. It may be above what is applied, where a
        node is behind, or whoever told was wrong: see ``archived_at``.
    """

    backup_time_ms: int = 0
    archived_through: Slot = BEFORE_LOG

    def archived_at(self, applied_through: Slot) -> Slot:
        """What of the archive can be believed where so much is applied: nothing, if it has what the log has not."""
        return self.archived_through if self.archived_through <= applied_through else BEFORE_LOG

    def joined(self, other: Safe, applied_through: Slot) -> Safe:
        """With what was told later; of an earlier time the clock may have been wrong, and a slot that the log has not
        gives way to any other."""
        archived_through = self.archived_through
        if other.archived_through:
            archived_through = max(self.archived_at(applied_through), other.archived_through)
        return Safe(other.backup_time_ms or self.backup_time_ms, archived_through)


_encoder = msgspec.msgpack.Encoder()


def decode_meta(stored: bytes | None) -> Meta:
    """As it is stored; None: nothing has been applied."""
    return msgspec.msgpack.decode(stored, type=Meta) if stored else Meta()


def read_meta(store: Records) -> Meta:
    """As it was made durable last.

    Raises ``StorageError`` if a newer release wrote it: the log would lead elsewhere from there.
    """
    meta = decode_meta(store.get_record(META_KEY))
    if meta.apply_version > APPLY_VERSION:
        raise StorageError(
            f"a newer release wrote this state: the replicated machine has version {meta.apply_version} there, and "
            f"{APPLY_VERSION} in this program, which would make another state of its log. Nothing was changed. Use "
            "the release that wrote it. A cluster goes back only to a backup from before its update (`replog restore`)."
        )
    return meta


def encode_meta(meta: Meta) -> bytes:
    """As it is stored."""
    return _encoder.encode(meta)


def write_meta(store: StateStore, meta: Meta) -> None:
    """For the next flush."""
    store.put_record(META_KEY, encode_meta(meta))


def read_membership(store: Records) -> Membership | None:
    """The one in force where the state stands; None: there has been no change."""
    stored = store.get_record(MEMBERSHIP_KEY)
    return decode_membership(stored) if stored else None


def follow(store: StateStore, current: Membership | None, chosen: Membership) -> Membership | None:
    """The one in force after ``chosen``: a barrier, or a change that came second, has no effect."""
    if chosen.version != (current.version if current else 1) + 1:
        return current
    store.put_record(MEMBERSHIP_KEY, encode_value(chosen))
    return chosen


def read_restored(store: StateStore) -> Restored | None:
    """None: this is the state's first life."""
    stored = store.get_record(_RESTORED_KEY)
    return msgspec.msgpack.decode(stored, type=Restored) if stored else None


def write_restored(store: StateStore, restored: Restored) -> None:
    """For the next flush."""
    store.put_record(_RESTORED_KEY, _encoder.encode(restored))


def begin_life(store: StateStore, restored: Restored | None, first_batch: bytes) -> tuple[bytes, Restored | None]:
    """Remember with which batch the cluster began; returns that, and ``restored`` as it is from there on.

    Raises ``StorageError`` if it is known to have begun with another one: the log is that of its former life.
    """
    genesis, known = genesis_of(first_batch), store.get_record(GENESIS_KEY)
    if known and genesis != known:
        raise StorageError(
            "the log here did not begin with the same command as the one of the cluster that this node has joined: it "
            "was learned from a node of another cluster with the same name. Stop that one, and let this machine join "
            "with a new directory (`replog join`)."
        )
    store.put_record(GENESIS_KEY, genesis)
    if restored is None:
        return genesis, None
    resumed = msgspec.structs.replace(restored, has_resumed=True)
    write_restored(store, resumed)
    return genesis, resumed


def read_settings(store: Records, options: SessionOptions) -> SessionSettings:
    """Those in force where the state stands: the usual ones, until the log says others.

    A release before ran it under those that its nodes were started with, which are taken to be ``options``.
    """
    stored = store.get_record(_SETTINGS_KEY)
    if stored is None:
        return SessionSettings.of(options if read_meta(store).applied_through else SessionOptions())
    return msgspec.msgpack.decode(stored, type=SessionSettings)


def are_settings_told(store: StateStore, settings: SessionSettings) -> bool:
    """Whether a replay of the log would come to ``settings``, too: not where a release before had others than usual."""
    return store.get_record(_SETTINGS_KEY) is not None or settings == SessionSettings.of(SessionOptions())


def settings_beside(folder: Path, options: SessionOptions) -> SessionSettings:
    """``read_settings`` of a state that another process may be using; where nothing was applied yet, ``options``.

    Raises ``StorageError`` and ``OSError``: it can't be read.
    """
    with records_beside(folder) as records:
        is_begun = read_meta(records).applied_through > BEFORE_LOG
        return read_settings(records, options) if is_begun else SessionSettings.of(options)


def write_settings(store: StateStore, settings: SessionSettings) -> None:
    """For the next flush."""
    store.put_record(_SETTINGS_KEY, _encoder.encode(settings))


def read_safe(store: StateStore) -> Safe:
    """What was told last."""
    stored = store.get_record(_SAFE_KEY)
    return msgspec.msgpack.decode(stored, type=Safe) if stored else Safe()


def write_safe(store: StateStore, safe: Safe | None) -> None:
    """For the next flush; None: nothing is."""
    store.put_record(_SAFE_KEY, None if safe is None else _encoder.encode(safe))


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
