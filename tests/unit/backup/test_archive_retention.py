"""``backup prune --archive`` deletes the segments that no backup needs, leaves no hole, and says what stays."""

import errno
import gzip
import os
import random
import shutil
import time
from datetime import UTC, datetime
from pathlib import Path

import attrs
import msgspec
import pytest

from replog.errors import Damaged, Refused
from replog.operations.backup import archive_listing, archive_retention, retention
from replog.operations.backup.archive_listing import list_archive
from replog.operations.backup.archive_retention import UPLOAD_MARK, needed_for_window
from replog.operations.backup.restore import RestoreTarget, restore_backup
from replog.operations.backup.retention import StoredBackup, Verifier, parse_keep, place_of, surplus
from replog.operations.backup.segment_file import PARTIAL_NAME, read_segment_header
from replog.storage.files.header import encode_page
from replog.storage.state.backup_file import BackupFile
from tests.unit.cli.conftest import replog
from tests.unit.node.machines import Ledger

from .sample_backups import MADE_AT_MS
from .test_archive_resolver import advised_slot, folder, logs
from .untidy_archives import BACKUP_SLOTS, LAST, generate

__all__ = ["folder", "logs", "replog"]

DAY_MS = 86_400_000


@pytest.fixture
def shelf(quick_path, monkeypatch):
    """Return the backup directory. For ``--archive-days``, a day is the second of log time that a slot takes."""
    monkeypatch.setattr(archive_retention, "_DAY_MS", 1_000)
    (quick_path / "shelf").mkdir()
    return quick_path / "shelf"


@pytest.fixture
def prune(replog, shelf, folder):
    return lambda *words, keep="99d": replog("backup", "prune", shelf, "--keep", keep, "--archive", folder, *words)


def put(shelf, log, slot, name="", made_ms=None):
    made_ms = made_ms or log.times_ms[slot] + slot * DAY_MS
    return Path(shutil.copy(log.backup(slot), shelf / name if name else place_of(shelf, made_ms, slot)))


def corrupt(path):
    path.write_bytes(path.read_bytes()[:-4] + b"flip")


def last_slots(folder):
    return sorted(int(path.name[21:41]) for path in folder.glob("*.segment"))


def reach(log, start, folder):
    """Return how far a restore, or the one that its error advises, follows the true log, and whether it had to ask."""
    slot = None
    for is_advised in (False, True):
        shutil.rmtree(directory := folder.with_name("restored"), ignore_errors=True)
        point = RestoreTarget(archive=folder, make_machine=Ledger, slot=slot)
        try:
            stood = restore_backup(log.backup(start), directory, node=1, founders=(1,), point=point).stood
        except (Damaged, Refused) as error:
            slot = advised_slot(error)
        else:
            is_true = stood.digest.hex() == log.digests[stood.applied_through]
            return (stood.applied_through, not is_advised) if is_true else (0, False)
    return start, False


def check_seed(seed, logs, shelf, folder, prune):
    draw = random.Random(seed)
    shutil.rmtree(folder, ignore_errors=True)
    for path in shelf.iterdir():
        path.unlink()
    other = draw.choice([logs.later, logs.earlier, logs.rolled_back, logs.cloned])
    files = generate(folder, draw, logs.own, [other])
    if draw.random() < 0.5:
        other.write(folder, 1, *sorted(draw.sample(range(1, draw.choice([9, 20, LAST])), 5)))
    intact = {}
    for number in range(draw.randint(1, 4)):
        log, slot = draw.choice([logs.own, logs.own, other]), draw.choice([*BACKUP_SLOTS, 14, 20, 20])
        suffix = ".bak" if number % 2 else ".backup"
        path = put(shelf, log, slot, draw.choice(["", "", f"{number}{suffix}"]))
        intact[path] = log, slot
        if draw.random() < 0.15:
            corrupt(path)
            del intact[path]
    has_series = draw.random() < 0.3  # the policy may drop the start of the window, and keep an older backup
    for slot in BACKUP_SLOTS if has_series else ():
        intact[put(shelf, logs.own, slot, "first.backup" if slot == BACKUP_SLOTS[0] else "")] = logs.own, slot
    before = {path: reach(log, slot, folder) for path, (log, slot) in intact.items()}
    days, names, listing = draw.choice([None, 0, 5, 5]), set(os.listdir(folder)), list_archive(folder)
    words, keep = ["--json", *(() if days is None else ("--archive-days", days))], draw.choice(["1d", "2d", "9d"])
    planned = prune(*words, "--dry-run", keep=keep).fields["deleted_segments"]
    assert set(os.listdir(folder)) == names
    holes = {hole.last_slot for hole in listing.holes}
    for count in range(len(planned)):  # an interruption after each deletion
        left = [one for one in listing.segments if one.path.name not in planned[: count + 1]]
        assert {
            one.last_slot for one in archive_listing.ArchiveListing(folder, left, listing.unreadable).holes
        } <= holes
    assert prune(*words, keep=keep).fields["deleted_segments"] == planned
    assert set(os.listdir(folder)) == names - set(planned)
    assert set(planned) <= {one.path.name for one in listing.segments if one.facts.cluster_id != "cd" * 16}
    assert not (planned and not intact), files
    staying = {path: found for path, found in intact.items() if path.exists()}
    for path, (log, slot) in staying.items():
        family = [one for one in staying.values() if one[0] is log or other in (logs.rolled_back, logs.cloned)]
        times = sorted(one.times_ms[place] for one, place in family)
        if days is not None and len(list(shelf.iterdir())) > len(staying):
            times.append(float("inf"))  # a corrupt backup may have the newest log time
        if days is None or not any(log.times_ms[slot] < one <= times[-1] - days * 1_000 for one in times):
            assert reach(log, slot, folder) >= before[path], path
    if days is not None and other in (logs.later, logs.earlier):  # a fork has no single window
        check_window(logs.own, days, intact, before, shelf, folder)
    return bool(planned)


def check_window(log, days, intact, before, shelf, folder):
    """If a backup from before the window stays, the newest such backup stays too, and restores as far as it did."""
    times = {path: log.times_ms[slot] for path, (origin, slot) in intact.items() if origin is log}
    start_ms = max(times.values(), default=0) - days * 1_000
    old = [path for path in times if times[path] <= start_ms]
    staying = [path for path in old if path.exists()]
    has_corrupt = not set(shelf.iterdir()) <= set(intact)  # it may have the newest log time
    if staying and not has_corrupt:
        newest = max(staying, key=times.get)
        assert times[newest] == max(map(times.get, old))
        assert reach(*intact[newest], folder) >= before[newest]


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(20), pytest.param(range(20, 1000), marks=pytest.mark.long)], ids=str)
def test_after_any_prune_each_backup_that_keeps_segments_restores_as_far(logs, shelf, folder, prune, seeds):
    outcomes = set()
    for seed in seeds:
        try:
            outcomes.add(check_seed(seed, logs, shelf, folder, prune))
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    assert outcomes == {True, False}


def test_the_oldest_intact_backup_that_stays_decides(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 1, 5, 9, 10, 12, 15, 19, 30)
    paths = [put(shelf, logs.own, slot) for slot in BACKUP_SLOTS]
    done = prune(keep="3d")
    assert (done.code, done.err, "deleted  3 of" in done.out, last_slots(folder)[0]) == (0, "", True, 10)
    corrupt(paths[1])
    done = prune("--json")
    assert (done.code, done.fields["damaged"], last_slots(folder)[0]) == (5, [paths[1].name], 15)
    corrupt(paths[2])
    corrupt(paths[3])
    assert ("no intact backup" in prune().err, last_slots(folder)[0]) == (True, 15)


def test_the_last_segment_and_the_last_timestamp_stay_on_the_first_night(logs, shelf, folder, prune):
    put(shelf, logs.own, 20)
    assert prune().code == 2
    folder.mkdir()
    assert (prune().code, "has no segments" in prune().err) == (0, True)
    logs.own.write(folder, 1, 3, 6, 7, 9)[-1].path.rename(folder / PARTIAL_NAME)
    assert (prune().err, last_slots(folder)) == ("", [6, 7])


@pytest.mark.parametrize(("days", "is_recent", "first"), [(8, 0, 5), (7, 0, 16), (0, 0, 30), (7, 1, 5)])
def test_archive_days_needs_a_newer_backup_that_is_old_by_both_clocks(
    logs, shelf, folder, prune, days, is_recent, first
):
    logs.own.write(folder, 1, 1, 5, 9, 12, 16, 30)
    put(shelf, logs.own, 2, "first.backup")
    corrupt(put(shelf, logs.own, 10))
    put(shelf, logs.own, 14, made_ms=is_recent and int(time.time() * 1000) + DAY_MS)  # its last stamp is at slot 13
    put(shelf, logs.own, 20)
    prune("--archive-days", days)
    assert last_slots(folder)[0] == first


def nightly(day):
    made_ms = MADE_AT_MS + day * DAY_MS
    return StoredBackup(made_ms, day, datetime.fromtimestamp(made_ms / 1000, UTC), Path(f"/{day}"), "ab")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keep", "days"), [("7d4w12m", 21), ("7d4w12m", 14), ("3d3m", 2), ("2d3m", 30), ("7d4w", 21), ("1d", 10)]
)
def test_nightly_prunes_keep_the_whole_window_and_at_most_twice_as_much(monkeypatch, keep, days):
    monkeypatch.setattr(retention, "_is_intact", lambda _path: True)
    backups, by_policy, first_archived_day = [], [], 0
    for today in range(100):
        by_policy.insert(0, nightly(today))
        by_policy = sorted(set(by_policy) - set(surplus(by_policy, parse_keep(keep))[0]), reverse=True)
        backups.insert(0, nightly(today))
        gone, _ = surplus(backups, parse_keep(keep))
        spared = needed_for_window(backups, gone, days, Verifier())
        backups = [one for one in backups if one in spared or one not in gone]
        first_archived_day = max(first_archived_day, archive_retention._holders(backups, days, Verifier())[-1].slot)
        first_restorable_day = min(one.slot for one in backups if one.slot >= first_archived_day)
        assert today - 2 * days <= first_restorable_day <= max(today - days, 0), today
        assert len(set(backups) - set(by_policy)) <= 2, today


@pytest.mark.parametrize("name", ["old.backup", "old.bak"])
def test_the_backup_at_the_start_of_the_window_stays_with_the_next_one(logs, shelf, folder, prune, name):
    logs.own.write(folder, 1, 5, 9, 12, 16, 30)
    old = put(shelf, logs.own, 2, name)
    for slot in (10, 14, 20):
        put(shelf, logs.own, slot)
    done = prune("--archive-days", 8, "--json", keep="1d")
    assert (done.fields["deleted"], last_slots(folder)[0], "holds" in done.err) == ([], 12, False)
    old.unlink()
    assert prune("--archive-days", 8, "--json", keep="1d").fields["deleted"] == []
    assert len(prune("--archive-days", 0, "--json", keep="1d").fields["deleted"]) == 2


def test_each_cluster_keeps_the_start_of_its_own_window(monkeypatch):
    monkeypatch.setattr(retention, "_is_intact", lambda _path: True)
    first = [nightly(day) for day in (30, 8, 0)]
    second = [attrs.evolve(nightly(day), cluster_id="cd") for day in (31, 9, 1)]
    backups = sorted(first + second, reverse=True)
    dropped = {first[1], second[1]}
    assert set(needed_for_window(backups, dropped, 21, Verifier())) == dropped


def test_a_corrupt_backup_at_the_start_of_the_window_is_reported(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 5, 12, 30)
    put(shelf, logs.own, 2, "old.backup")
    corrupt(start := put(shelf, logs.own, 10))
    put(shelf, logs.own, 20)
    done = prune("--archive-days", 8, "--json", keep="1d")
    assert (done.code, done.fields["damaged"], start.exists()) == (5, [start.name], True)


@pytest.mark.parametrize(("hours", "count"), [(23, 2), (24, 1)])
def test_a_day_of_the_window_has_24_hours(monkeypatch, hours, count):
    monkeypatch.setattr(retention, "_is_intact", lambda _path: True)
    made = nightly(0).made
    backups = [StoredBackup(MADE_AT_MS - age * 3_600_000, 99 - age, made, Path(str(age))) for age in (0, hours, 99)]
    assert archive_retention._holders(backups, 1, Verifier()) == backups[: count + 1]


def test_the_backups_of_one_cluster_do_not_limit_the_segments_of_another(logs, shelf, folder, prune):
    other = "cd" * 16
    logs.own.write(folder, 1, 5, 12, 30)
    logs.own.write(folder, 1, 6, 11, 29, cluster_id=other)
    put(shelf, logs.own, 20)
    assert "do not expire" in prune().err
    assert last_slots(folder) == [6, 11, 29, 30]


def test_each_cluster_has_its_own_limit(logs, shelf, folder, prune):
    other = "cd" * 16
    logs.own.write(folder, 1, 5, 12, 30)
    logs.own.write(folder, 1, 6, 11, 29, cluster_id=other)
    put(shelf, logs.own, 20)
    path = put(shelf, logs.own, 10)
    with BackupFile(path) as backup:
        header = encode_page("backup", 1, msgspec.structs.replace(backup.facts, cluster_id=other))
    path.write_bytes(header + path.read_bytes()[len(header) :])
    assert (prune().code, last_slots(folder)) == (0, [11, 29, 30])


@pytest.mark.parametrize("name", ["20231124T221329Z-slot-10.backup.keep", "old.bak", "before the move", "x.BACKUP"])
def test_a_renamed_backup_stays_and_keeps_its_segments(logs, shelf, folder, prune, name):
    logs.own.write(folder, 1, 5, 12, 30)
    renamed = put(shelf, logs.own, 10, name)
    put(shelf, logs.own, 20)
    done = prune(keep="1d")
    assert (done.code, f"{name} holds" in done.err, renamed.exists(), last_slots(folder)) == (0, True, True, [12, 30])


def test_a_link_with_any_name_keeps_its_target(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 5, 12, 30)
    (shelf / "pinned").symlink_to(target := put(shelf, logs.own, 10))
    put(shelf, logs.own, 20)
    assert (prune(keep="1d").code, target.exists(), last_slots(folder)) == (0, True, [12, 30])


def test_other_files_keep_no_segments_and_do_not_fail_the_prune(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 5, 12, 30)
    put(shelf, logs.own, 20)
    whole = put(shelf, logs.own, 2, "new.backup.partial").read_bytes()
    corrupt(put(shelf, logs.own, 2, "set-aside.corrupt"))
    (shelf / "cut.bak").write_bytes(whole[:-1])
    (shelf / "x.backup.gz").write_bytes(gzip.compress(whole))
    (shelf / "empty").touch()
    (shelf / "folder").mkdir()
    (shelf / "dangling").symlink_to("nowhere")
    os.mkfifo(shelf / "pipe")
    names = set(os.listdir(shelf))
    done = prune(keep="1d")
    assert (done.code, last_slots(folder), set(os.listdir(shelf))) == (0, [30], names)
    assert ("cut.bak keeps no" in done.err, "set-aside.corrupt keeps no" in done.err) == (True, True)


@pytest.mark.parametrize("origin", ["own", "rolled_back"])
def test_no_backup_gives_up_its_segments_to_a_renamed_one(logs, shelf, folder, prune, origin):
    """It may be a temporary copy, or set aside because it is from the wrong side of a fork."""
    logs.own.write(folder, 1, 5, 9, 12, 16, 30)
    put(shelf, logs.own, 2)
    put(shelf, getattr(logs, origin), 14, "x.bak")
    put(shelf, logs.own, 20)
    assert prune("--archive-days", 5, "--json").fields["deleted_segments"] == []


@pytest.mark.parametrize(
    ("name", "first"), [("x.backup.keep", 5), ("x.bak", 5), ("x.backup.age", 30), ("x.backup.sha256", 30), ("key", 30)]
)
def test_the_name_and_size_of_an_unreadable_file_decide(logs, shelf, folder, prune, monkeypatch, name, first):
    def forbidding(opener):
        def guarded(one, *arguments, **options):
            if one == path:
                raise PermissionError(errno.EACCES, "Permission denied", str(one))
            return opener(one, *arguments, **options)

        return guarded

    logs.own.write(folder, 1, 5, 30)
    path = put(shelf, logs.own, 2, name)
    if name in ("x.backup.sha256", "key"):
        path.write_text("0" * 64)
    put(shelf, logs.own, 20)
    monkeypatch.setattr(Path, "open", forbidding(Path.open))
    monkeypatch.setattr(retention, "BackupFile", forbidding(BackupFile))
    done = prune()
    assert (done.code, last_slots(folder)[0], name in done.err) == (0, first, first == 5)


def test_the_chain_of_a_recreated_cluster_is_said_to_expire(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 5, 12, 30)
    put(shelf, logs.later, 10)
    (warning,) = prune("--json").fields["warnings"]
    assert ("not expire" in warning, "move the chain" in warning, last_slots(folder)) == (False, True, [12, 30])


@pytest.mark.parametrize("words", [["--archive-days", "1"], ["--archive", ".", "--archive-days=-1"]])
def test_archive_days_must_make_sense(replog, shelf, words):
    assert replog("backup", "prune", shelf, "--keep", "1d", *words).code == 2


def test_a_backup_that_holds_segments_for_good_is_named(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 5, 12, 30)
    named, old = put(shelf, logs.own, 10, "move.backup"), put(shelf, logs.own, 20)
    assert ("move.backup holds" in prune().err, last_slots(folder)) == (True, [12, 30])
    assert prune("--archive-days", 99, keep="1d").err == ""
    named.unlink()
    rolled_back = put(shelf, logs.rolled_back, 14, made_ms=MADE_AT_MS + 30 * DAY_MS)
    done = prune(keep="1d")
    assert (f"{old.name} holds" in done.err, f"{old.name}, {rolled_back.name}" in done.err) == (True, True)
    rolled_back.unlink()
    put(shelf, logs.later, 14, made_ms=MADE_AT_MS + 30 * DAY_MS)
    assert f"{old.name} holds" in prune("--archive-days", 0).err
    old.unlink()
    assert "no intact backup is of their log" in prune().err


def test_a_recreated_cluster_without_a_backup_keeps_its_segments(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 5, 16, 30)
    logs.later.write(folder, 7, 7, 9, 12)
    put(shelf, logs.own, 20)
    assert ("no intact backup" in prune().err, last_slots(folder)) == (True, [7, 9, 12, 30])
    assert list_archive(folder).holes == []


def test_a_chain_stops_at_an_unreadable_header(logs, shelf, folder, prune):
    torn = logs.own.write(folder, 1, 3, 6, 9, 12, 30)[2].path
    torn.write_bytes(b"")
    put(shelf, logs.own, 20)
    done = prune()
    assert (done.code, torn.name in done.err, last_slots(folder)) == (0, True, [9, 12, 30])


def test_segments_that_this_user_may_not_read_get_one_warning(logs, shelf, folder, prune, monkeypatch):
    def forbidding(path):
        raise PermissionError(errno.EACCES, "Permission denied", str(path))

    logs.own.write(folder, 1, 3, 6, 30)
    put(shelf, logs.own, 20)
    monkeypatch.setattr(archive_listing, "read_segment_header", forbidding)
    (warning,) = prune("--json").fields["warnings"]
    assert ("the archiver's user" in warning, last_slots(folder)) == (True, [3, 6, 30])


def test_a_failed_deletion_leaves_no_hole(logs, shelf, folder, prune, monkeypatch):
    def failing(path, **options):
        if path == stuck.path:
            raise PermissionError(errno.EPERM, "Operation not permitted", str(path))
        unlink(path, **options)

    stuck, unlink = logs.own.write(folder, 1, 3, 6, 9, 30)[1], Path.unlink
    put(shelf, logs.own, 20)
    monkeypatch.setattr(Path, "unlink", failing)
    assert (prune().code != 0, last_slots(folder)) == (True, [6, 9, 30])


def test_a_segment_that_ends_at_the_backups_log_time_stays(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 12, 13, 30)
    put(shelf, logs.own, 14)  # its last stamp is at slot 13
    assert (prune().code, last_slots(folder)) == (0, [13, 30])


def test_a_torn_upload_does_not_become_the_start_of_the_archivers_chain(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 6, 12, 30)
    logs.own.write(folder, 9, 12)[0].path.write_bytes(b"")
    put(shelf, logs.own, 20)
    assert (prune().code, last_slots(folder)) == (0, [12, 12, 30])


@pytest.mark.parametrize("name", ["", "named.backup"])
@pytest.mark.parametrize("reason", ["Permission denied", "format"])
def test_a_backup_that_cannot_be_opened_keeps_every_segment(
    logs, shelf, folder, prune, replog, monkeypatch, name, reason
):
    def forbidding(one):
        if one == path:
            raise PermissionError(errno.EACCES, reason, str(one))
        return BackupFile(one)

    logs.own.write(folder, 1, 5, 30)
    path, _ = put(shelf, logs.own, 2, name), put(shelf, logs.own, 20)
    if reason == "format":
        with BackupFile(path) as backup:
            path.write_bytes(encode_page("backup", 99, backup.facts))
    else:
        monkeypatch.setattr(retention, "BackupFile", forbidding)
    os.utime(path, (1, 1))
    for done in (prune("--json"), replog("backup", "inspect", shelf, "--json")):
        assert (done.code, done.fields["damaged"], reason in done.fields["unreadable"][path.name]) == (5, [], True)
    for words in (["inspect"], ["verify"], ["prune", "--keep", "1d"]):
        done = replog("backup", *words, shelf)
        assert (reason in done.out + done.err, "damaged" in done.out + done.err) == (True, False)
    assert last_slots(folder) == [5, 30]


def test_segments_that_wait_for_their_upload_stay(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 5, 30)
    (folder / UPLOAD_MARK).touch()
    put(shelf, logs.own, 20)
    assert ("Prune the store" in prune().err, last_slots(folder)) == (True, [5, 30])


def test_prune_reads_only_the_oldest_headers_and_the_last(logs, shelf, folder, prune, monkeypatch):
    chain, read = logs.own.write(folder, 1, 5, 12, 15, 20, 30), set()
    monkeypatch.setattr(archive_listing, "read_segment_header", lambda one: read.add(one) or read_segment_header(one))
    put(shelf, logs.own, 10)
    prune()
    assert read == {chain[place].path for place in (0, 1, 4)}


def test_after_a_rollback_the_lowest_slot_and_the_earliest_time_decide(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 9, 10, 12, 30)
    put(shelf, logs.own, 20)
    put(shelf, logs.rolled_back, 10)
    assert (prune().code, last_slots(folder)) == (0, [10, 12, 30])


def test_a_chain_that_ends_goes_before_one_that_continues_from_the_same_slot(logs, shelf, folder, prune):
    (ending,), (continued, _) = logs.own.write(folder, 1, 9), logs.own.write(folder, 5, 9, 30)
    put(shelf, logs.own, 20)
    assert prune("--json").fields["deleted_segments"] == [ending.path.name, continued.path.name]


def test_the_last_segment_stays_although_another_chain_has_a_later_time(logs, shelf, folder, prune):
    logs.earlier.write(folder, 1, 3, 12)
    logs.own.write(folder, 1, 5)
    put(shelf, logs.own, 20)
    assert (prune().code, last_slots(folder)) == (0, [5, 12])


def test_a_backup_that_gave_up_its_segments_is_advised_to_restore_alone(logs, shelf, folder, prune):
    logs.own.write(folder, 1, 5, 12, 30)
    old, _ = put(shelf, logs.own, 2), put(shelf, logs.own, 20)
    prune("--archive-days", 0)
    with pytest.raises(Refused, match="omit --archive"):
        restore_backup(
            old, shelf / "new", node=1, founders=(1,), point=RestoreTarget(archive=folder, make_machine=Ledger)
        )
