"""Create, check and open the log's LMDB environment.

Before the first record is read, opening fsyncs an earlier process's writes, checks the file's structure, completes an
unfinished commit, and verifies that the log belongs to its data directory (P9).
"""

import os
from pathlib import Path
from typing import Any, Final

import attrs
import lmdb
import msgspec

from replog.errors import Damaged, StorageError
from replog.paxos.ballot import node_name
from replog.process.operating_system import expect_sequential_reads
from replog.process.resource_limits import lacking
from replog.storage.files.file_errors import CHECK_FIRST, file_errors
from replog.storage.files.preallocation import exhaustion_error
from replog.storage.lmdb.environment import DATA_FILE, begin_reading, finish_commit, make_environment, open_environment
from replog.storage.lmdb.page_check import Layout, PageReport, check_pages
from replog.storage.lmdb.startup_fsync import settle
from replog.support.cleanup import on_error
from replog.support.manual import DOCS

from .interface import Identity
from .records import (
    FORMAT_VERSION,
    IDENTITY_KEY,
    MEMBERSHIP_KEY,
    POSITION_KEY,
    PROMISE_KEY,
    SLOT_KEY_BYTES,
    SLOTS_NAME,
    Position,
    Promised,
    decode_identity,
    decode_position,
    encode_identity,
    encode_membership,
    encode_position,
    encode_promise,
    has_older_format,
)

LOG_LAYOUT: Final = Layout(
    trees=(SLOTS_NAME,),
    position_key=POSITION_KEY,
    transaction_of=lambda data: decode_position(data).transaction,
    key_bytes=SLOT_KEY_BYTES,
    is_older_ours=True,
)
_NEW_MAP_BYTES: Final = 16 * 2**20

UNUSABLE_LOG_ADVICE: Final = (
    "the node can't start from it, and never starts with an empty log instead. Keep the directory for inspection "
    "(`replog verify` gives details) and replace the node with `replog join DIR --address HOST:PORT --replace NODE`; "
    f'see "replace a dead node" in {DOCS}/operate/membership.md. '
    "If it is the cluster's only node, restore a backup instead (`replog restore BACKUP DIR`)"
)


@attrs.frozen
class LogEnvironment:
    """An open LMDB environment of a log, with the log's identity and position.

    Attributes:
        slots: The handle of the sub-database of slots.
        position: How far the log is written, chosen and compacted, as of the last transaction.
        distrust: Why the node must stop voting, if the log's identity record is corrupt (P10); otherwise empty.
    """

    env: lmdb.Environment
    slots: Any
    identity: Identity
    position: Position
    distrust: str


def create_log(path: Path, identity: Identity) -> None:
    """Create a new node's log in the empty directory ``path``. Raises ``StorageError`` or ``OSError``."""
    try:
        with make_environment(path, _NEW_MAP_BYTES) as env:
            slots = env.open_db(SLOTS_NAME)
            for _root_page in (0, 1):  # commit twice, so that both root pages point to a position record
                with env.begin(write=True) as transaction:
                    transaction.put(IDENTITY_KEY, encode_identity(identity))
                    transaction.put(MEMBERSHIP_KEY, encode_membership(identity.membership))
                    transaction.put(PROMISE_KEY, encode_promise(Promised()))
                    transaction.put(POSITION_KEY, encode_position(Position(transaction.id())))
                    transaction.stat(slots)
    except lmdb.Error as error:
        lack = lacking(f"{path / DATA_FILE} can't be created", error)
        raise lack or StorageError(f"{path / DATA_FILE} can't be created: {error}; check the disk.") from error


def open_log_environment(path: Path, expected: Identity | None, *, map_step_bytes: int) -> LogEnvironment:
    """Fsync the log in ``path``, check its structure, and open it.

    Args:
        path: The log's directory. The caller holds the lock on the data directory.
        expected: The identity that the log must have. None if the identity file is corrupt; the log's copy is then
            used.
        map_step_bytes: How much larger than the file the memory map is.

    Raises:
        StorageError: The log is missing, structurally corrupt, or belongs to another node.
    """
    data_path = path / DATA_FILE
    settle(data_path, is_lmdb=True)
    unfinished = check_file(data_path).unfinished
    if unfinished is not None:
        finish_commit(data_path, unfinished)
    with file_errors(f"{data_path} can't be opened", f"{CHECK_FIRST}; {UNUSABLE_LOG_ADVICE}"):
        env = open_environment(path, data_path.stat().st_size + map_step_bytes)
    try:
        with on_error(env.close):
            env.reader_check()
            slots = env.open_db(SLOTS_NAME, create=False)
            with begin_reading(env) as transaction:
                stored = transaction.get(IDENTITY_KEY)
                position = decode_position(transaction.get(POSITION_KEY))
            identity, distrust = _identity_in(data_path, stored, expected)
            if has_older_format(stored):
                _upgrade_format(env, data_path, identity, position)
    except lmdb.Error as error:
        lack = lacking(f"{data_path} can't be opened", error)
        raise lack or Damaged(f"{data_path} is corrupt: {error}; {UNUSABLE_LOG_ADVICE}") from error
    return LogEnvironment(env, slots, identity, position, distrust)


def _upgrade_format(env: lmdb.Environment, data_path: Path, identity: Identity, position: Position) -> None:
    """Raise the log's on-disk format version in one transaction (J19). Older releases then refuse the log.

    Only the identity and position records are rewritten.
    """
    try:
        with env.begin(write=True) as transaction:
            transaction.put(IDENTITY_KEY, encode_identity(identity))
            raised = msgspec.structs.replace(position, transaction=transaction.id())
            transaction.put(POSITION_KEY, encode_position(raised))
    except lmdb.Error as error:
        raise exhaustion_error(f"{data_path} can't be written", error) or StorageError(
            f"{data_path}: a write failed ({error}) while upgrading it to format {FORMAT_VERSION}. "
            "Check the disk (dmesg, free space), then start the node again: it can read both formats."
        ) from error


def _identity_in(data_path: Path, stored: bytes | None, expected: Identity | None) -> tuple[Identity, str]:
    """Return the cluster and node identity of the log, and the reason why the node must stop voting, or ``""``.

    There is such a reason if the log's identity record is corrupt.
    """
    try:
        identity = decode_identity(stored)
    except Damaged as error:
        if expected is None:
            raise Damaged(
                f"the node's identity is lost: in {data_path}, {error}, and the identity file is corrupt too; "
                f"{UNUSABLE_LOG_ADVICE}"
            ) from error
        return expected, f"in the log, {error}"
    except StorageError as error:
        raise StorageError(f"{data_path} can't be used: {error}.") from error
    if expected is not None and identity != expected:
        raise StorageError(
            f"the log {data_path} belongs to {_owner(identity)}, but its data directory belongs to "
            f"{_owner(expected)}: one of them was copied or restored from elsewhere. Put back the matching files; "
            "never start a node from mixed files."
        )
    return identity, ""


def _owner(identity: Identity) -> str:
    return (
        f"{node_name(identity.node)} of cluster {identity.cluster.hex()} (incarnation {identity.incarnation.hex()[:8]})"
    )


def check_file(data_path: Path) -> PageReport:
    """Check the structure of a log file that no process has open.

    Raises:
        StorageError: The file is missing or unreadable.
        Damaged: The file is truncated or structurally corrupt.
    """
    with file_errors(f"{data_path} can't be read", f"{CHECK_FIRST}; {UNUSABLE_LOG_ADVICE}"):
        descriptor = os.open(data_path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            size = os.fstat(descriptor).st_size
            expect_sequential_reads(descriptor)  # the disk reads ahead while pages are checked
            return check_pages(lambda offset, length: os.pread(descriptor, length, offset), size, LOG_LAYOUT)
        except Damaged as error:
            raise Damaged(f"{data_path} is corrupt: {error}; {UNUSABLE_LOG_ADVICE}") from error
        finally:
            os.close(descriptor)
