"""Erasure of the log and the state. The oracle is a byte search of every file, and a model of what must stay."""

import errno
import random
import re
import time
from contextlib import closing
from pathlib import Path

import pytest
from crc32c import crc32c

from replog.apply.row_errors import write_row_error
from replog.errors import Refused, StorageError, StorageFull
from replog.paxos.ballot import Slot
from replog.paxos.effects import LogWrite
from replog.paxos.messages import AcceptedSlot
from replog.storage.datadir.inspection import verify
from replog.storage.datadir.other_files import other_files
from replog.storage.log.group_commit import GroupCommit
from replog.storage.log.interface import LogStore
from replog.storage.log.journal.file import DiskJournalFile
from replog.storage.log.journal.format import SECTOR_BYTES, STAMP
from replog.storage.log.lmdb_store import LmdbLogStore
from replog.storage.log.space import LogLimits
from replog.storage.state import compaction
from replog.storage.state.interface import BARE_KEY
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.unit.storage.log.test_space import BALLOT, MEMBERSHIP, opened
from tests.unit.storage.test_compaction import Rows, commit, compact

JOURNALED, DIRECT = LogLimits(), LogLimits(journal=False)
_MARKER = re.compile(rb"secret-(\d{6})-\1!")


def marker(number: int) -> bytes:
    """Return a marker. It has its number twice, so that the remains of two markers do not look like a third."""
    return b"secret-%06d-%06d!" % (number, number)


def markers_in(data: bytes) -> set[int]:
    return set(map(int, _MARKER.findall(data)))


def markers_under(folder: Path) -> dict[str, set[int]]:
    """Return the markers in each file that has any. A journal is searched without the stamps that split them."""
    found = {}
    for path in filter(Path.is_file, folder.rglob("*")):
        if path.name == "lock.mdb":  # closing it would release this process's locks on it
            continue
        data = path.read_bytes()
        if path.name == "journal":
            data = b"".join([data[at + STAMP.size : at + SECTOR_BYTES] for at in range(0, len(data), SECTOR_BYTES)])
        found[str(path.relative_to(folder))] = markers_in(data)
    return {name: numbers for name, numbers in found.items() if numbers}


# --- the log ---


def record(slot: int, repeats: int = 3) -> AcceptedSlot:
    value = marker(slot) * repeats
    return AcceptedSlot(Slot(slot), BALLOT, crc32c(value), value)


def append(log: LogStore, accepted: AcceptedSlot) -> AcceptedSlot:
    log.write([LogWrite(BALLOT, (accepted,), Slot(accepted.slot - 1), None)])
    return accepted


def erase(log: LogStore, through: int) -> GroupCommit:
    """Erase the log as its writer does. The limits alone would retain every slot."""
    writer = GroupCommit(
        log,
        on_durable=print,
        on_compacted=lambda _through: None,
        compaction_slots_max=7,
        retained_slots=10**6,
        retained_bytes=2**40,
        clock=time.perf_counter,
    )
    writer.request_shrink(Slot(through), Slot(through))
    writer.perform(writer.begin(writer.next_job(0)))
    while (work := writer.after()) is not None:
        writer.perform(work)
    return writer


def check_log(path: Path, kept: list[AcceptedSlot]) -> None:
    assert not verify(path).findings
    with opened(path, JOURNALED) as log:
        recovered = log.recover()
        assert (recovered.promise, recovered.damaged_reason, recovered.accepted) == (BALLOT, "", (kept[-1],))
        assert log.read(kept[0].slot, kept[-1].slot, slots_max=1000, bytes_max=2**30) == kept


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "writing", "erasing"),
    [(0, JOURNALED, JOURNALED), (1, JOURNALED, JOURNALED), (2, JOURNALED, DIRECT), (3, DIRECT, DIRECT)],
)
def test_an_erased_log_has_exactly_the_later_slots(
    seed: int, writing: LogLimits, erasing: LogLimits, quick_path: Path
) -> None:
    chance, path = random.Random(seed), quick_path / "node"
    sizes = (2, 2, 30, 30, 400, 400, 13_000)  # the largest bypasses the journal
    with opened(path, writing) as log:
        records = [append(log, record(slot, chance.choice(sizes))) for slot in range(1, 30)]
    with opened(path, erasing) as log:
        records += [append(log, record(slot)) for slot in range(30, 35)]
        through = chance.randrange(20, 34)
        writer = erase(log, through)
        assert (writer.erased_through, writer.shrink_problem) == (through, "")
        assert markers_under(path) == {"log/data.mdb": set(range(through + 1, 35))}
        records += [append(log, record(slot)) for slot in range(35, 35 + seed)]
    check_log(path, records[through:])  # as after a crash, because the journal was not closed


@pytest.mark.parametrize("seed", range(3))
def test_a_torn_write_while_the_journal_is_erased_loses_nothing(
    seed: int, quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance, path, write = random.Random(seed), quick_path / "node", DiskJournalFile.write

    def tear(file: DiskJournalFile, data: bytes, offset: int) -> None:
        for at in range(0, 60 * 1024, SECTOR_BYTES):
            write(file, data[at : at + chance.choice((0, 5, 200, SECTOR_BYTES))], offset + at)
        raise OSError(errno.EIO, "the power failed")

    with opened(path, JOURNALED) as log, monkeypatch.context() as patch:
        records = [append(log, record(slot, 200)) for slot in range(1, 13)]
        patch.setattr(DiskJournalFile, "write", tear)
        with pytest.raises(StorageError):
            erase(log, 8)
        patch.undo()
        with pytest.raises(StorageError):
            append(log, record(13))
    check_log(path, records[8:])


def test_the_last_slot_includes_a_proposal_that_is_only_in_the_journal(quick_path: Path) -> None:
    with opened(quick_path / "node", JOURNALED) as log:
        log.write([LogWrite(BALLOT, (record(40),), None, None)])
        assert log.last_slot == 40
        log.checkpoint()
        assert log.last_slot == 40


def test_slots_that_a_crash_left_below_the_compaction_point_are_erased(
    quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with opened(quick_path / "node", DIRECT) as log:
        for slot in range(1, 30):
            append(log, record(slot))
        with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):  # noqa: PT012
            patch.setattr(LmdbLogStore, "compact", lambda *_arguments, **_named: 1 / 0)
            log.install_floor(Slot(27), MEMBERSHIP)
        assert erase(log, 27).erased_through == 27
    assert markers_under(quick_path) == {"node/log/data.mdb": {28, 29}}


@pytest.mark.parametrize(("step", "error"), [("compact", StorageFull), ("shrink_file", Refused)])
def test_a_log_whose_erasure_failed_is_not_reported_as_erased(
    step: str, error: type[Exception], quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_arguments: object, **_named: object) -> None:
        raise error("no space")

    with opened(quick_path / "node", DIRECT) as log:
        records = [append(log, record(slot)) for slot in range(1, 5)]
        with monkeypatch.context() as patch:
            patch.setattr(LmdbLogStore, step, fail)
            writer = erase(log, 2)
        assert (writer.erased_through, bool(writer.shrink_problem)) == (0, True)
    check_log(quick_path / "node", records[2:])


# --- the state ---


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_compacted_state_has_nothing_that_was_deleted_before_its_copy_began(
    seed: int, quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The long keys make a deep tree, whose branch pages keep the keys of deleted rows as separators."""
    monkeypatch.setattr(compaction, "STEP_ROWS", 50)
    chance, model = random.Random(seed), Rows()
    numbers = iter(chance.sample(range(10**6), 5000))

    def change(store: LmdbStateStore, count: int) -> set[int]:
        keys = [marker(next(numbers)).ljust(300) for _ in range(count)]
        rows: Rows = {key: marker(next(numbers)) * chance.choice((1, 1, 20, 120)) for key in keys}
        for key in chance.sample(sorted(model), min(len(model), count // 2)):
            rows[key] = chance.choice((None, None, marker(next(numbers))))
        commit(store, rows)
        model.update(rows)
        return markers_of(rows)

    def markers_of(rows: Rows) -> set[int]:
        return markers_in(b" ".join(key + value for key, value in rows.items() if value))

    with closing(LmdbStateStore.open(quick_path / "state")) as store:
        for _ in range(5):
            change(store, 150)
        allowed, began_after = markers_of(model), store.durable_through
        assert markers_under(quick_path)["state/data.mdb"] > allowed
        while not (progress := store.compact_step()).is_done:
            allowed |= change(store, 10)
        assert progress.erased_through == began_after < store.durable_through
        assert dict(store.scan(b"", None)) == {key: value for key, value in model.items() if value}
    found = markers_under(quick_path)
    assert list(found) == ["state/data.mdb"]
    assert markers_of(model) <= found["state/data.mdb"] <= allowed


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_compaction_deletes_a_partly_received_snapshot_only_if_it_is_outdated(
    is_restarted: bool, is_overtaken: bool, quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.storage.state.snapshot_receiver.COMMIT_BYTES", 1)
    with closing(LmdbStateStore.open(quick_path / "sender")) as sender:
        commit(sender, {})
        commit(sender, {b"key": marker(1)})
        snapshot = sender.open_snapshot()
        stream, _is_last = snapshot.read(0, 2**20)
    path = quick_path / "state"
    store = LmdbStateStore.open(path)
    store.begin_install(snapshot.name)
    store.install_chunk(0, stream[:-1])
    if is_restarted:
        store.close()
        store = LmdbStateStore.open(path)
    with closing(store):
        for _ in range(3 if is_overtaken else 1):
            commit(store, {})
        compact(store)
        assert markers_under(path) == ({} if is_overtaken else {"incoming/data.mdb": {1}})
        store.begin_install(snapshot.name)
        assert bool(store.received_bytes(snapshot.name)) != is_overtaken


def test_a_witness_loses_the_data_from_its_time_as_a_full_member(quick_path: Path) -> None:
    own = {b"meta": b"1", b"versions": b"2", BARE_KEY: b"1"}
    with closing(LmdbStateStore.open(quick_path / "state")) as store:
        for number, key in enumerate((b"session/1", b"timer/name/a", b"timer/failed/1", b"idempotency/call/1")):
            store.put_record(key, marker(number))
        store.put_record(b"timers", b"\1")
        write_row_error(store, b"row", ValueError("secret"))
        commit(store, {b"row": marker(9)})
        for key, value in own.items():
            store.put_record(key, value)
        commit(store, {})
        compact(store)
        assert (dict(store.scan_records(b"")), markers_under(quick_path)) == (own, {})


def test_only_foreign_entries_that_may_hold_data_are_suspect(quick_path: Path) -> None:
    pem = b"-----BEGIN CERTIFICATE-----\r\nAAAA\r\n-----END CERTIFICATE-----\r\n"
    harmless = {
        "origin.partial": b"replog's own",
        "empty/inside": b"",
        "replica.toml": b'data_dir = "."\n[tls]\n',
        "tls/ca.crt": pem * 2,
        "tls/tls.key": pem.replace(b"CERTIFICATE", b"EC PRIVATE KEY"),
    }
    suspect = {
        "backup.pem": pem.replace(b"CERTIFICATE", b"AGE ENCRYPTED FILE"),
        "binary.toml": bytes(range(256)),
        "customers.toml": b'data_dir = "."\nann = "ann@acme.test"\n',
        "more.crt": pem + marker(1),
        "node.log": marker(2),
        "old/state/data.mdb": marker(3),
        "log/data.mdb.copy": marker(4),
        "state/lost+found/#12": marker(5),
    }
    path = quick_path / "node"
    with opened(path, JOURNALED), closing(LmdbStateStore.open(path / "state")):
        for name in ("lost+found", "state/incoming", ".snapshots", "cycle"):
            (path / name).mkdir()
        for name, content in (harmless | suspect).items():
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            (path / name).write_bytes(content)
        for name, target in {"ca.crt": "tls/ca.crt", "dangling": "nowhere", "cycle/a": ".", "cycle/b": "."}.items():
            (path / name).symlink_to(target)
        found = other_files(path, ("data_dir", "tls"))
    named = {name.removesuffix("/state/data.mdb").removesuffix("/#12") for name in suspect}
    assert (set(found.suspect), found.unchecked) == ({*named, "cycle"}, [".snapshots"])


def test_an_unreadable_entry_is_suspect_unless_it_is_lost_and_found(
    quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_path: Path) -> None:
        raise PermissionError

    for name in ("lost+found", "state.old"):
        (quick_path / name).mkdir()
    with monkeypatch.context() as patch:
        patch.setattr("os.scandir", refuse)
        assert other_files(quick_path, ()) == (["state.old"], ["lost+found"])
        patch.setattr("os.listdir", refuse)
        assert other_files(quick_path, ()) == (["."], [])
