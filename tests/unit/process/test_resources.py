"""Temporary resource exhaustion is distinguished from a disk failure."""

import errno
import os
import resource
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import lmdb
import pytest

from replog import ReplicaConfig, open_replica
from replog.errors import AddressSpaceFull, Lacking, ReplogError
from replog.node.monitoring import status
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.membership import Membership
from replog.process import resource_limits
from replog.process.resource_limits import (
    ADDRESS_SPACE_MIN,
    COMMAND_MEMORY_BYTES,
    exhaustion_errno,
    lacking,
    small_limits,
    take_descriptors,
)
from replog.storage.datadir.known_peers import KnownPeers
from replog.storage.datadir.layout import format_directory, open_directory
from replog.storage.files.fail_stop import Failure
from replog.storage.lmdb import environment
from replog.storage.lmdb.environment import DATA_FILE, READERS_FILE, begin_reading, enlarge_map, open_environment
from replog.storage.log.environment import create_log
from replog.storage.log.interface import Identity
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.read_only import open_records_read_only
from tests.ports import reserved_ports
from tests.unit.node.machines import Ledger

MEMBERSHIP = Membership(1, (NodeId(1),))
LACKS = [errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EACCES, errno.EINTR, errno.EAGAIN]


@pytest.mark.parametrize("code", LACKS)
def test_exhaustion_is_recognized_from_errno_and_from_lmdb_error_text(code: int) -> None:
    """Resource exhaustion is recognized both from an ``OSError``'s errno and from the text of an LMDB error."""
    assert exhaustion_errno(OSError(code, os.strerror(code))) == code
    assert exhaustion_errno(lmdb.Error(f"/data/log: {os.strerror(code)}")) == code


@pytest.mark.parametrize("error", [OSError(errno.EIO, "x"), OSError(errno.ENOSPC, "x"), lmdb.CorruptedError("x"), None])
def test_a_disk_failure_is_not_resource_exhaustion(error: BaseException | None) -> None:
    """An I/O error, a full disk and LMDB corruption do not count as resource exhaustion."""
    assert exhaustion_errno(error) == 0
    assert error is None or lacking("x", error) is None


def test_thread_start_and_memory_errors_are_resource_exhaustion() -> None:
    """The interpreter's errors for a failed thread start and for lack of memory count as resource exhaustion."""
    assert exhaustion_errno(RuntimeError("can't start new thread")) == errno.EAGAIN
    assert exhaustion_errno(MemoryError()) == errno.ENOMEM
    assert exhaustion_errno(RuntimeError("something else")) == 0


def broken_open(monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    """Make every attempt to open a file or an LMDB environment fail with ``code``."""

    def refuse(*_arguments: Any, **_named: Any) -> Any:
        raise OSError(code, os.strerror(code))

    def refuse_lmdb(*_arguments: Any, **_named: Any) -> Any:
        raise lmdb.Error(f"/data: {os.strerror(code)}")

    monkeypatch.setattr(os, "open", refuse)
    monkeypatch.setattr(Path, "open", refuse)
    monkeypatch.setattr(environment.lmdb, "open", refuse_lmdb)


def checked_message(error: ReplogError) -> str:
    """Check that ``error`` reports resource exhaustion with the right advice, and return its text.

    The text must not advise touching the stored data. It must not advise starting a node either, because the error may
    come from a CLI command.
    """
    assert isinstance(error, Lacking)
    assert error.exit_code == 3
    text = str(error)
    assert "The stored data is intact" in text
    assert "remove" not in text
    assert "dmesg" not in text
    assert "start the node" not in text
    return text


@pytest.mark.slow
@pytest.mark.parametrize("code", LACKS)
def test_opening_files_raises_lacking_while_a_resource_is_exhausted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    """Opening the directory, log or state raises ``Lacking`` while a resource is exhausted, and succeeds afterwards."""
    path = tmp_path / "data"
    format_directory(path, node=NodeId(1), cluster=bytes(16), membership=MEMBERSHIP)
    LmdbStateStore.open(path / "state").close()
    directory = open_directory(path)
    for opened in (
        lambda: open_directory(path),
        directory.open_log,
        lambda: LmdbStateStore.open(path / "state"),
        lambda: format_directory(tmp_path / "other", node=NodeId(1), cluster=bytes(16), membership=MEMBERSHIP),
    )[: 3 if code == errno.EACCES else 4]:  # for a new directory, EACCES means a wrong path, not exhaustion
        with monkeypatch.context() as broken:
            broken_open(broken, code)
            with pytest.raises(ReplogError) as raised:
                opened()
        checked_message(raised.value)
    directory.open_log().close()
    LmdbStateStore.open(path / "state").close()
    directory.close()


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["", "log", "state"])
def test_a_read_only_file_system_gives_advice_to_remount(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str
) -> None:
    """A read-only file system under any part of the directory gives advice to remount it, not to remove data."""
    format_directory(tmp_path / "data", node=NodeId(1), cluster=bytes(16), membership=MEMBERSHIP)
    LmdbStateStore.open(tmp_path / "data/state").close()
    real = os.open

    def refuse(path: Any, flags: int, *arguments: Any, **named: Any) -> int:
        if flags & (os.O_RDWR | os.O_WRONLY | os.O_CREAT) and Path(path).parent == tmp_path / "data" / folder:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS), str(path))
        return real(path, flags, *arguments, **named)

    def open_all() -> None:
        with closing(open_directory(tmp_path / "data")) as directory:
            directory.open_log().close()
            LmdbStateStore.open(directory.state_path)

    monkeypatch.setattr(os, "open", refuse)
    with pytest.raises(Lacking, match=r"Read-only file system.*mount that file system for writing") as raised:
        open_all()
    assert "remove" not in str(raised.value)


def test_a_new_peer_is_refused_until_it_can_be_persisted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node refuses a new peer for as long as it cannot store it, because it must not forget a peer it has met."""
    peers = KnownPeers(tmp_path)
    with monkeypatch.context() as broken:
        broken_open(broken, errno.EMFILE)
        assert "can't be stored at this moment" in peers.remember(NodeId(2), b"2" * 16)
    assert peers.remember(NodeId(2), b"2" * 16) == ""
    assert KnownPeers(tmp_path).incarnation_of(NodeId(2)) == b"2" * 16


def test_a_first_start_on_a_full_disk_fails_with_a_retryable_error(tmp_path: Path) -> None:
    """A first start that cannot write its files reports a retryable error, and succeeds once there is space."""
    path = tmp_path / "data"
    format_directory(path, node=NodeId(1), cluster=bytes(16), membership=MEMBERSHIP)
    peers = KnownPeers(path)
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    for opened in (lambda: open_directory(path), lambda: LmdbStateStore.open(path / "state")):
        resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard))
        try:
            with pytest.raises(ReplogError) as raised:
                opened()
            refusal = peers.remember(NodeId(2), b"2" * 16)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        assert "free some space" in checked_message(raised.value)
        assert "can't be stored at this moment" in refusal
        opened().close()


def test_no_space_for_the_lmdb_lock_file_is_not_reported_as_corruption(tmp_path: Path) -> None:
    """A lack of space to recreate LMDB's lock file raises ``Lacking``, with no advice to remove the store."""
    path = tmp_path / "data"
    format_directory(path, node=NodeId(1), cluster=bytes(16), membership=MEMBERSHIP)
    LmdbStateStore.open(path / "state").close()
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    with closing(open_directory(path)) as directory:
        directory.open_log().close()
        for opened in (directory.open_log, lambda: LmdbStateStore.open(path / "state")):
            for folder in ("log", "state"):
                (path / folder / READERS_FILE).unlink(missing_ok=True)
            resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard))
            try:
                with pytest.raises(ReplogError) as raised:
                    opened()
            finally:
                resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
            assert "free some space" in checked_message(raised.value)
            opened().close()


def test_the_state_scrub_needs_no_new_file_descriptor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The scrub opens no file, because it runs every second and clients may have used up all file descriptors."""
    store = LmdbStateStore.open(tmp_path / "state")
    with monkeypatch.context() as broken:
        broken_open(broken, errno.EMFILE)
        broken.setattr("builtins.open", os.open)
        _, damaged = store.scrub(b"")
    assert damaged == []
    store.close()


@contextmanager
def address_space(left_bytes: int) -> Iterator[None]:
    """Limit this process to ``left_bytes`` of additional address space during the block."""
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    mapped_bytes = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (mapped_bytes + left_bytes, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, (soft, hard))


def test_an_lmdb_map_that_cannot_grow_stays_usable(tmp_path: Path) -> None:
    """A map that cannot grow stays usable.

    LMDB unmaps the old region first, so after a failed resize a reader would report corruption or crash.
    """
    path = tmp_path / "log"
    path.mkdir()
    create_log(path, Identity(bytes(16), NodeId(1), bytes(16), MEMBERSHIP))
    env = open_environment(path, 2**24)
    with address_space(2**28):
        with pytest.raises(Lacking) as raised:
            enlarge_map(env, 2**30)
        checked_message(raised.value)
        begin_reading(env).abort()
        enlarge_map(env, 2**25)
    assert env.info()["map_size"] == 2**25
    env.close()


def test_existing_stores_open_under_a_tight_address_space_limit(tmp_path: Path) -> None:
    """Existing stores open under a tight address-space limit, both for a node and for a read-only command."""
    path = tmp_path / "data"
    format_directory(path, node=NodeId(1), cluster=bytes(16), membership=MEMBERSHIP)
    store = LmdbStateStore.open(path / "state")
    store.put_record(b"a", b"1")
    store.begin_flush(Slot(1))
    store.flush()
    store.close()
    with address_space(2**25), closing(open_directory(path)) as directory:
        with open_records_read_only(path / "state") as records:
            assert records.get_record(b"a") == b"1"
        directory.open_log().close()
        store = LmdbStateStore.open(path / "state")
        assert store.get_record(b"a") == b"1"
        store.close()


def test_a_snapshot_opens_under_a_tight_address_space_limit(tmp_path: Path) -> None:
    """Opening a snapshot enlarges the map only as far as the address space allows."""
    store = LmdbStateStore.open(tmp_path / "state", map_step_bytes=2**20)
    with address_space(2**28):
        snapshot = store.open_snapshot()
        assert snapshot.read(0, 2**20)[1]
        snapshot.close()
        assert store.get(b"absent") is None
    store.close()


def test_a_flush_that_lacks_address_space_can_be_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A flush that lacks address space is treated like a full disk: reads continue, and a retry succeeds."""
    store = LmdbStateStore.open(tmp_path / "state", map_step_bytes=2**20)
    store.write({b"%d" % number: bytes(2**20) for number in range(4)})
    store.begin_flush(Slot(1))
    with monkeypatch.context() as short:
        short.setattr(environment.mmap, "mmap", lambda *_, **__: lacking_memory())
        with pytest.raises(AddressSpaceFull, match="no address space for a map"):
            store.flush()
        assert store.get_record(b"absent") is None
    store.flush()
    store.end_flush()
    assert store.get(b"3") == bytes(2**20)
    store.close()


def lacking_memory() -> None:
    raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))


def test_resource_exhaustion_in_a_write_is_not_reported_as_corruption(tmp_path: Path) -> None:
    """A ``Lacking`` error in a write stays ``Lacking``. An LMDB environment that closed itself is not corruption."""
    assert isinstance(Failure().of(tmp_path, Lacking("no room")), Lacking)
    assert exhaustion_errno(lmdb.Error("Attempt to operate on closed/deleted/dropped object.")) == errno.ENOMEM


def test_the_required_address_space_grows_with_the_store_size() -> None:
    """The address space that a node needs grows with the size of its stores."""
    with address_space(2 * ADDRESS_SPACE_MIN):
        assert "address space" not in "".join(small_limits())
        assert "address space" in "".join(small_limits(2 * ADDRESS_SPACE_MIN))


def test_small_limits_warns_if_a_command_could_run_out_of_memory() -> None:
    """``small_limits`` warns in advance if a command could run out of memory, whichever limit is the cause."""
    assert "that a command may take" not in "".join(small_limits())
    with address_space(COMMAND_MEMORY_BYTES // 2):
        assert "that a command may take" in "".join(small_limits())


def test_a_small_cgroup_limit_is_reported_but_ignored_by_has_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """A small cgroup limit is reported, but ``has_memory`` ignores it.

    Otherwise a command that asks for an absurd amount would stop every node in a small container.
    """
    monkeypatch.setattr(resource_limits, "_last_memory_probe", None)
    monkeypatch.setattr(resource_limits, "memory_limit_bytes", lambda: 2**29)
    assert "cgroup memory limit (536,870,912 bytes)" in "".join(small_limits())
    assert resource_limits.has_memory(COMMAND_MEMORY_BYTES)
    monkeypatch.setattr(resource_limits, "memory_limit_bytes", lambda: 2**32)
    assert "cgroup" not in "".join(small_limits())


@pytest.mark.slow
async def test_status_requests_reuse_the_memory_probe(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node probes again once the result is older than the interval."""
    probes: list[int] = []
    monkeypatch.setattr(resource_limits, "has_memory", lambda size: probes.append(size) or True)
    monkeypatch.setattr(status, "MEMORY_PROBE_INTERVAL_S", float("inf"))
    format_directory(tmp_path / "data", node=NodeId(1), cluster=bytes(16), membership=MEMBERSHIP)
    config = ReplicaConfig(data_dir=tmp_path / "data", members={NodeId(1): f"127.0.0.1:{reserved_ports(1)[0]}"})
    async with open_replica(config, Ledger()) as replica:
        for _ in range(3):
            replica.status()
        assert probes.count(resource_limits.COMMAND_MEMORY_BYTES) == 1  # a new thread probes for its own size
        monkeypatch.setattr(status, "MEMORY_PROBE_INTERVAL_S", 0.0)
        replica.status()
        assert probes.count(resource_limits.COMMAND_MEMORY_BYTES) == 2


def test_a_reader_waits_for_a_free_lmdb_reader_slot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A reader waits for a free LMDB reader slot. If none becomes free, it raises ``Lacking``, not a disk error."""
    monkeypatch.setattr(environment, "READERS_MAX", 4)
    monkeypatch.setattr(environment, "_FULL_PAUSE_S", 0.0)
    path = tmp_path / "log"
    path.mkdir()
    create_log(path, Identity(bytes(16), NodeId(1), bytes(16), MEMBERSHIP))
    env = open_environment(path, 2**24)
    others = [env.begin() for _ in range(4)]
    with pytest.raises(Lacking, match="reader slots are in use"):
        begin_reading(env)
    monkeypatch.setattr(environment.time, "sleep", lambda _seconds: others.pop().abort())
    begin_reading(env).abort()
    for other in others:
        other.abort()
    env.close()


def test_the_lmdb_reader_table_has_at_least_1024_slots(tmp_path: Path) -> None:
    """LMDB's reader table has room for a thousand concurrent readers plus the few that the node needs."""
    assert environment.READERS_MAX >= 1024
    path = tmp_path / "log"
    path.mkdir()
    create_log(path, Identity(bytes(16), NodeId(1), bytes(16), MEMBERSHIP))
    assert (path / DATA_FILE).exists()
    env = open_environment(path, 2**24)
    assert env.info()["max_readers"] >= 1024
    env.close()


def test_the_soft_limit_is_raised_and_never_lowered(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a dedicated process raises it, and at most to the hard limit."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (200, before[1]))
        monkeypatch.setattr(resource_limits, "is_process_dedicated", lambda: False)
        assert take_descriptors(300) == 200
        monkeypatch.setattr(resource_limits, "is_process_dedicated", lambda: True)
        assert take_descriptors(300) == 300
        assert take_descriptors(250) == 300
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (300, before[1])
        assert take_descriptors(2**40) == before[1]
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
