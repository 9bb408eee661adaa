"""A restore uses every segment that it can, ignores those that it does not need, and says what it leaves out."""

import hashlib
import random
import re
import shutil
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from replog.apply import offline_replay
from replog.apply.deploys.versions import VERIFIED_RESULTS
from replog.apply.submission_format import Certificate, FoundCluster
from replog.errors import Damaged, Refused
from replog.operations.backup import segment_file
from replog.operations.backup.archive_listing import ArchiveListing, list_archive
from replog.operations.backup.archive_resolver import ArchiveResolver, check_archive
from replog.operations.backup.archive_retention import plan_expiry
from replog.operations.backup.idle_mark import IdleMark, write_idle_mark
from replog.operations.backup.replay_source import stored_source
from replog.operations.backup.restore import RestoreTarget, restore_backup
from replog.operations.backup.retention import Verifier, list_backups
from replog.operations.backup.segment_file import Segment, SegmentFacts, SegmentWriter
from tests.call_counts import count_lines
from tests.unit.cli.conftest import replog
from tests.unit.node.machines import Ledger

from .sample_backups import ReplicaHistory, save
from .untidy_archives import BACKUP_SLOTS, LAST, KnownLog, generate, tear

__all__ = ["replog"]


@pytest.fixture(scope="module")
def logs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("logs")
    return SimpleNamespace(
        own=KnownLog(folder / "own"),
        later=KnownLog(folder / "later", 10**6),
        earlier=KnownLog(folder / "earlier", -(10**6)),
        forked=KnownLog(folder / "forked", fork_slot=25),
        rolled_back=KnownLog(folder / "rolled back", fork_slot=6, pause_ms=10**5),
        cloned=KnownLog(folder / "cloned", fork_slot=4, pause_ms=5_500),
    )


@pytest.fixture
def folder(quick_path):
    return quick_path / "archive"


@pytest.fixture
def restore(logs, folder):
    def run(start=10, **target):
        shutil.rmtree(directory := folder.with_name("restored"), ignore_errors=True)
        point = RestoreTarget(archive=folder, make_machine=Ledger, **target)
        return restore_backup(logs.own.backup(start), directory, node=1, founders=(1,), point=point)

    return run


def advised_slot(error):
    found = re.search(r"--slot (\d+)", " ".join(getattr(error, "__notes__", [])))
    return found and int(found[1])


def advised_chains(error):
    return re.findall(r"--trust-chain (\S+)", " ".join(getattr(error, "__notes__", [])))


def refusal(restore, **target):
    """Return the text of a restore's refusal, and the result of the same restore with the advised slot."""
    with pytest.raises(Refused) as raised:
        restore(**target)
    return str(raised.value), restore(**{**target, "slot": advised_slot(raised.value)})


def check_seed(seed, logs, folder, restore):
    draw, own = random.Random(seed), logs.own
    shutil.rmtree(folder, ignore_errors=True)
    files = generate(folder, draw, own, [logs.later, logs.earlier])
    start = reachable = draw.choice(BACKUP_SLOTS)
    wanted = draw.randint(start, LAST)
    target = draw.choice([{}, {}, {"slot": wanted}, {"time_ms": own.times_ms[wanted]}])
    if "slot" not in target:
        wanted = max(slot for slot, time_ms in own.times_ms.items() if time_ms <= target.get("time_ms", time_ms))
    intact = [file for file in files if (file.origin, file.fate) == ("own", "intact")]
    while any(reachable + 1 in file.slots for file in intact):
        reachable += 1
    held = max((file.slots[-1] for file in files if file.origin == "own" and file.fate != "deleted"), default=0)
    # Nothing tells such a file from the cluster's own at first, because no timestamp in it precedes the next slot.
    has_lookalike = any(
        file.origin == "recreated" and start <= file.slots[0] and reachable <= file.slots[-1] for file in files
    )
    try:
        restored = restore(start, **target)
    except (Damaged, Refused) as error:
        is_doubted = "new chain" in str(error)
        if not is_doubted:
            assert reachable < wanted + ("slot" not in target), "every needed file is intact"
            is_lost = any(file.fate != "intact" and file.slots[-1] >= reachable for file in files)
            assert is_lost or held > reachable or target or reachable == start or has_lookalike
        if (slot := advised_slot(error)) is None:
            assert reachable == start
            return "refused"
        assert slot >= reachable or has_lookalike or not all(file.segment.facts.digest for file in intact)
        again = restore(start, **{**target, "slot": slot})
        assert again.stood.applied_through == slot
        assert again.stood.digest.hex() == own.digests[slot]
        return "doubted" if is_doubted else "advised"
    slot = restored.stood.applied_through
    assert restored.stood.digest.hex() == own.digests[slot], "foreign slots were restored"
    assert min(wanted, held) <= slot <= wanted, "a restore has left out archived slots"
    return "complete"


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds",
    [range(30), *(pytest.param(range(first, first + 500), marks=pytest.mark.long) for first in range(30, 5000, 500))],
    ids=str,
)
def test_restores_of_generated_archives_match_the_true_log(logs, folder, restore, seeds):
    outcomes = set()
    for seed in seeds:
        try:
            outcomes.add(check_seed(seed, logs, folder, restore))
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    assert outcomes >= {"complete", "doubted", "advised", "refused"}


def test_an_overlap_joins_two_chains_without_a_digest(logs, folder, restore):
    logs.own.write(folder, 1, 12, 20, has_digests=False)
    logs.own.write(folder, 18, 25, 30, has_digests=False)
    restored = restore()
    assert (restored.stood.digest.hex(), restored.warnings) == (logs.own.digests[30], ())
    assert check_archive(list_archive(folder)) == ([], [])


@pytest.mark.parametrize("has_digests", [True, False])
@pytest.mark.parametrize("later_slots", [(), (17, 19), (18, 21)], ids=str)
def test_another_clusters_chain_does_not_show_that_a_time_is_reached(logs, folder, restore, later_slots, has_digests):
    """The other cluster's slot 15 is after the target, so the replay seems to have reached it at slot 14."""
    logs.own.write(folder, 1, 14)
    (other,) = logs.later.write(folder, 15, 20, has_digests=has_digests)
    if later_slots:
        logs.own.write(folder, *later_slots)
    text, restored = refusal(restore, time_ms=logs.own.times_ms[19])
    assert (other.path.name in text, restored.stood.applied_through) == (True, 14)


def test_a_confirmed_chain_shows_that_a_time_is_reached(logs, folder, restore):
    logs.own.write(folder, 1, 15)
    logs.own.write(folder, 16, 20)
    restored = restore(time_ms=logs.own.times_ms[15] + 1)
    assert (restored.stood.digest.hex(), restored.warnings) == (logs.own.digests[15], ())


def test_a_restore_to_a_time_just_before_a_new_chain_is_complete(logs, folder, restore):
    logs.own.write(folder, 1, 14, has_digests=False)
    logs.own.write(folder, 15, 17, 21, has_digests=False)
    logs.earlier.write(folder, 18, 25, has_digests=False)
    restored = restore(time_ms=logs.own.times_ms[14])
    assert restored.stood.applied_through == 14


def test_the_header_of_a_torn_segment_joins_two_chains_by_their_log_time(logs, folder, restore):
    logs.own.write(folder, 1, 20, has_digests=False)
    tear(logs.own.write(folder, 15, 20, 30, has_digests=False)[0])
    assert restore().stood.applied_through == 30


@pytest.mark.slow
@pytest.mark.parametrize("first", [21, 22], ids=["a shared slot without a timestamp", "the next slot"])
@pytest.mark.parametrize("has_digests", [True, False])
@pytest.mark.parametrize("name", ["own", "later"])
def test_only_a_digest_confirms_a_chain_that_merely_follows(logs, folder, restore, name, has_digests, first):
    logs.own.write(folder, 1, 21)
    getattr(logs, name).write(folder, first, 30, has_digests=has_digests)
    log = getattr(logs, name)
    for slot, target in [(30, {}), (30, {"slot": 30}), (25, {"slot": 25}), (25, {"time_ms": log.times_ms[25]})]:
        if name == "own" and has_digests:
            restored = restore(**target)
            assert (restored.stood.digest.hex(), restored.warnings) == (logs.own.digests[slot], ())
        else:
            text, restored = refusal(restore, **target)
            assert restored.stood.digest.hex() == logs.own.digests[21]
            assert re.search("other code.*another cluster", text)
    assert restore(slot=21).warnings == ()


def test_a_digest_in_a_segment_after_the_target_confirms_a_chain(logs, folder, restore):
    logs.own.write(folder, 1, 20)
    (first,) = logs.own.write(folder, 21, 26, has_digests=False)
    logs.own.write(folder, 27, 30, previous=first)
    restored = restore(slot=23)
    assert (restored.stood.digest.hex(), restored.warnings) == (logs.own.digests[23], ())


def test_the_slots_that_confirm_the_last_of_two_chains_are_not_restored(logs, folder, restore, monkeypatch):
    monkeypatch.setattr(offline_replay, "UNFLUSHED_KEYS_MAX", 0)  # the slots after the target reach the disk
    logs.own.write(folder, 1, 14)
    logs.own.write(folder, 15, 20)
    logs.own.write(folder, 21, 30)
    restored = restore(slot=23)
    assert (restored.stood.digest.hex(), restored.warnings) == (logs.own.digests[23], ())


@pytest.mark.slow
@pytest.mark.parametrize("has_digests", [True, False])
@pytest.mark.parametrize("is_anchored", [True, False])
def test_another_clusters_chain_right_after_the_backup_is_refused(logs, folder, restore, is_anchored, has_digests):
    if is_anchored:
        logs.own.write(folder, 1, 10)
    older, _ = logs.later.write(folder, 7, 10, 20, has_digests=has_digests)
    older.path.unlink()
    for target in ({}, {"slot": 15}, {"time_ms": logs.later.times_ms[15]}):
        assert refusal(restore, **target)[1].stood.digest.hex() == logs.own.digests[10]


@pytest.mark.slow
@pytest.mark.parametrize("start", BACKUP_SLOTS)
@pytest.mark.parametrize("size", [1, 2, 3, 10])
def test_a_pruned_archive_needs_no_digest(logs, folder, restore, start, size):
    """The backup's slot is at each place in a segment. Slot 14 has no timestamp."""
    segments = logs.own.write(folder, 1, *range(size, 31, size), has_digests=False)
    backups = folder.with_name("backups")
    backups.mkdir()
    shutil.copy(logs.own.backup(start), backups)
    for segment in plan_expiry(folder, list_backups(backups), None, Verifier()).segments:
        segment.path.unlink()
    assert start < size + 2 or not segments[0].path.exists()
    restored = restore(start)
    assert (restored.stood.digest.hex(), restored.warnings) == (logs.own.digests[30], ())


@pytest.mark.parametrize("firsts", [(11,), (1, 11), (1, 21), (11, 16, 21)], ids=str)
def test_chains_without_a_digest_are_refused_at_once_until_trusted(logs, folder, restore, firsts, monkeypatch):
    for first, end in pairwise([*firsts, 31]):
        logs.own.write(folder, first, end - 1, has_digests=False)
    with monkeypatch.context() as patch:
        patch.delattr("replog.operations.backup.restore.load_into")
        with pytest.raises(Refused) as raised:
            restore()
    chains = advised_chains(raised.value)
    with pytest.raises(Refused):
        restore(trusted_chains=chains[:-1])
    restored = restore(trusted_chains=chains)
    assert (restored.stood.digest.hex(), restored.warnings) == (logs.own.digests[30], ())


def test_a_digest_certificate_confirms_a_chain(quick_path, folder):
    life = ReplicaHistory(quick_path / "state")
    life.slot(FoundCluster(VERIFIED_RESULTS, 1))
    life.open()
    facts = save(life, backup := quick_path / "one.backup")
    life.slot(life.commands(1, b"a"))
    applier = life.applier
    life.slot(
        Certificate(applier.old_certificates.state.certified_digest, applier.applied_through, applier.digest, "code", 0)
    )
    life.store.close()
    folder.mkdir()
    writer = SegmentWriter(folder, facts.cluster_id, None)
    for slot in (facts.slot + 1, facts.slot + 2):
        writer.add(slot, life.log[slot])
    writer.finish()
    point = RestoreTarget(archive=folder, make_machine=Ledger)
    restored = restore_backup(backup, quick_path / "restored", node=1, founders=(1,), point=point)
    assert restored.stood.digest == applier.digest


def test_a_digest_refutes_a_trusted_chain(logs, folder, restore):
    (segment,) = logs.later.write(folder, 11, 20)
    with pytest.raises(Refused, match="differs") as raised:
        restore()
    assert not advised_chains(raised.value)
    with pytest.raises(Refused, match="differs"):
        restore(trusted_chains=[segment.path.name])


@pytest.mark.slow
def test_the_printed_option_trusts_a_chain_on_every_host(logs, folder, replog):
    (segment,) = logs.own.write(folder, 11, 20, has_digests=False)
    words = ["restore", logs.own.backup(10), folder.with_name("one"), "--archive", folder]
    words += ["--state-machine", "tests.unit.node.machines:Ledger", "--json"]
    done = replog(*words)
    option = f"--trust-chain {segment.path.name}"
    assert (done.code, option in done.err, folder.with_name("one").exists()) == (4, True, False)
    done = replog(*words, *option.split())
    assert (done.code, done.fields["digest"], done.err.count(option)) == (0, logs.own.digests[20], 2)


def test_damage_in_a_chain_of_another_cluster_refuses_nothing(logs, folder, restore):
    logs.own.write(folder, 1, 20)
    _, torn, *empty, _ = logs.later.write(folder, 12, 18, 30, 33, 35, 38)
    tear(torn)
    for segment in empty:
        segment.path.write_bytes(b"")
    restored = restore()
    assert restored.stood.digest.hex() == logs.own.digests[20]
    assert "another cluster" in restored.warnings[0]


@pytest.mark.parametrize("first", [21, 25])
def test_a_later_chain_with_an_earlier_log_time_is_ignored(logs, folder, restore, first):
    logs.own.write(folder, 1, 20)
    logs.earlier.write(folder, first, 30)
    restored = restore(time_ms=logs.own.times_ms[20])
    assert (restored.stood.digest.hex(), len(restored.warnings)) == (logs.own.digests[20], 1)


def test_evidence_and_then_the_log_time_decide_between_two_chains(logs, folder, restore):
    (first,) = logs.own.write(folder, 1, 20)
    logs.own.write(folder, 21, 30)
    logs.later.write(folder, 21, 21, 26)
    assert restore().stood.digest.hex() == logs.own.digests[30]
    logs.own.write(folder, 21, 30, previous=first)
    logs.forked.write(folder, 25, 26)
    logs.own.write(folder, 21, 24, has_digests=False)
    assert restore().stood.digest.hex() == logs.own.digests[30]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["{}.tmp", "copy", "2027/01/{}"])
def test_a_misplaced_segment_is_named_and_never_advised_to_replace_a_good_one(logs, folder, restore, name):
    path = logs.own.write(folder, 1, 20, 30)[1].path
    (moved := folder / name.format(path.name)).parent.mkdir(parents=True, exist_ok=True)
    path.rename(moved)
    text, restored = refusal(restore)
    assert (str(moved) in text, restored.stood.applied_through, "to use" in restored.warnings[0]) == (True, 20, True)
    assert restore(time_ms=logs.own.times_ms[15]).stood.digest.hex() == logs.own.digests[15]
    shutil.copy(moved, path)
    assert "rename" not in restore().warnings[0]


def test_a_compressed_copy_or_a_checksum_file_is_named_only_if_its_segment_is_missing(logs, folder):
    path = logs.own.write(folder, 1, 20)[0].path
    Path(f"{path}.sha256").touch()
    assert not list_archive(folder).misnamed
    path.unlink()
    assert list_archive(folder).misnamed


@pytest.mark.slow
def test_the_commands_print_the_warnings_and_the_slot_that_works(logs, folder, replog):
    segments = [*logs.own.write(folder, 1, 3, 5, 15, 20), *logs.own.write(folder, 25, 30)]
    segments[1].path.unlink()
    words = ["--archive", folder, "--state-machine", "tests.unit.node.machines:Ledger", "--json"]
    done = replog("restore", logs.own.backup(10), folder.with_name("one"), *words)
    assert (done.code, "21 to 24" in done.err, "--slot 20" in done.err) == (4, True, True)
    assert not folder.with_name("one").exists()
    done = replog("restore", logs.own.backup(10), folder.with_name("one"), *words, "--slot", 20)
    (hole,) = done.fields["warnings"]
    assert (done.code, done.fields["slot"], hole in done.err) == (0, 20, True)
    segments[3].path.unlink()
    segments[3].path.symlink_to("nowhere")
    done = replog("restore", logs.own.backup(10), folder.with_name("two"), *words)
    assert (done.code != 0, "--slot 15" in done.err) == (True, True)
    done = replog("archive", folder, "--check", "--json")
    assert (done.code, len(done.fields["warnings"]), len(done.fields["segments"])) == (5, 1, 3)


def test_a_fork_is_refused_only_before_the_target(logs, folder, restore):
    ours, theirs = logs.own.write(folder, 1, 20, 30)[1], logs.forked.write(folder, 15, 24, 33)[1]
    for target in ({}, {"slot": 25}, {"time_ms": logs.own.times_ms[25]}):
        with pytest.raises(Refused, match=f"{ours.path.name}.*{theirs.path.name}") as raised:
            restore(**target)
        assert advised_slot(raised.value) == 24
    for target in ({"slot": 24}, {"time_ms": logs.own.times_ms[24]}):
        assert restore(**target).stood.digest.hex() == logs.own.digests[24]
    assert theirs.path.name in check_archive(list_archive(folder))[0][0]
    assert stored_source(logs.own.backup(10), folder).last_slot < 25


@pytest.mark.parametrize("late_ms", [1, 10**7])
def test_a_time_after_the_archives_end_is_refused_before_the_replay(logs, folder, restore, late_ms, monkeypatch):
    logs.own.write(folder, 1, 20)
    end_ms = logs.own.times_ms[20]
    assert restore(time_ms=end_ms).stood.applied_through == 20
    text, restored = refusal(restore, time_ms=end_ms + late_ms)
    assert ("before the requested time" in text, restored.stood.applied_through) == (True, 20)
    monkeypatch.delattr("replog.operations.backup.restore._replay_archive")
    with pytest.raises(Refused):
        restore(time_ms=end_ms + late_ms)


def test_only_the_idle_mark_of_the_same_end_extends_the_archive(logs, folder, restore):
    logs.own.write(folder, 1, 20)
    end_ms = logs.own.times_ms[20]
    own = IdleMark(list_archive(folder).segments[0].facts.cluster_id, 20, end_ms, end_ms + 5_000)
    write_idle_mark(folder, own)
    assert restore(time_ms=own.until_ms).stood.applied_through == 20
    with pytest.raises(Refused):
        restore(time_ms=own.until_ms + 1)
    for change in ({"slot": 21}, {"slot": 19}, {"time_ms": end_ms + 1}, {"cluster_id": "other"}):
        write_idle_mark(folder, msgspec.structs.replace(own, **change))
        with pytest.raises(Refused):
            restore(time_ms=end_ms + 1)


def test_a_compressed_last_segment_is_refused_but_other_files_are_not(logs, folder, restore):
    first, last = logs.own.write(folder, 1, 20, 30)
    logs.own.write(folder / "other cluster", 1, 40, cluster_id="cd" * 16)
    Path(f"{last.path}.sha256").touch()
    shutil.copy(first.path, folder / "copy")
    assert restore().stood.applied_through == 30
    last.path.unlink()
    Path(f"{last.path}.gz").write_bytes(b"packed")
    assert refusal(restore)[1].stood.applied_through == 20


def test_a_gap_is_refused_unless_the_target_is_before_it(logs, folder, restore):
    logs.own.write(folder, 1, 20)
    logs.own.write(folder, 25, 30)
    assert restore(time_ms=logs.own.times_ms[15]).stood.digest.hex() == logs.own.digests[15]
    for target in ({}, {"time_ms": logs.own.times_ms[24]}):
        text, restored = refusal(restore, **target)
        assert ("slots 21 to 24" in text, restored.stood.applied_through) == (True, 20)
    for target in ({"slot": 21}, {"time_ms": logs.own.times_ms[25]}):
        with pytest.raises(Refused, match="slots 21 to 24"):
            restore(**target)
    problems, (warning,) = check_archive(list_archive(folder))
    assert (problems, "slots 21 to 24" in warning) == ([], True)


@pytest.mark.parametrize("harm", [tear, lambda one: one.path.unlink(), lambda one: one.path.write_bytes(b"")])
def test_damage_refuses_only_the_readers_that_need_its_slots(logs, folder, restore, harm):
    harm(logs.own.write(folder, 1, 12, 18, 30)[1])
    with pytest.raises(Damaged) as raised:
        restore()
    assert advised_slot(raised.value) == restore(slot=12).stood.applied_through == 12
    assert restore(20).stood.applied_through == 30
    slots = stored_source(logs.own.backup(10), folder).slots(lambda *_: None)
    assert [next(slots)[0], next(slots)[0]] == [11, 12]
    with pytest.raises(Damaged):
        next(slots)
    assert len(check_archive(list_archive(folder))[0]) == 1


def test_the_oldest_segments_of_overlapping_chains_may_be_deleted(logs, folder):
    segments = [*logs.own.write(folder, 1, 5, 12, 20, 26), *logs.own.write(folder, 1, 16, 23, 30)]
    for segment in sorted(segments, key=lambda one: one.facts.last_slot):
        assert check_archive(list_archive(folder)) == ([], [])
        segment.path.unlink()


def test_a_backup_after_the_archive_is_refused_with_advice(logs, folder, restore):
    logs.own.write(folder, 1, 8)
    with pytest.raises(Refused, match="omit --archive"):
        restore()


def test_a_restore_hashes_each_needed_segment_once(logs, folder, restore, monkeypatch):
    segments, hashed = logs.own.write(folder, 1, 5, 12, 20, 30), []

    def sha256(data):
        hashed.append(hashlib.sha256(data))
        return hashed[-1]

    monkeypatch.setattr(segment_file, "hashlib", SimpleNamespace(sha256=sha256))
    restore(slot=20)
    assert [one.hexdigest() for one in hashed] == [segment.facts.sha256 for segment in segments[1:3]]


def test_a_segment_that_changes_after_its_check_is_not_replayed(logs, folder):
    for change in (tear, lambda _: logs.later.write(folder, 1, 20)):
        (segment,) = logs.own.write(folder, 1, 20)
        source = stored_source(logs.own.backup(10), folder)
        change(segment)
        with pytest.raises(Damaged):
            next(source.slots(lambda *_: None))


def resolve_headers(count):
    """Resolve and sweep an archive in memory, in which every tenth segment begins a chain."""
    segments = []
    for slot in range(1, count + 1):
        fields = {"first_slot": slot, "last_slot": slot, "time_ms": slot, "value_bytes": 1, "sha256": ""}
        facts = SegmentFacts(cluster_id="c", previous=str(slot - 1) if slot % 10 else "", **fields)
        segments.append(Segment(Path(str(slot)), facts, str(slot), is_verified=True))
    listing = ArchiveListing(Path(), segments)
    assert ArchiveResolver(listing, "c", 0, 0).resolve().last_slot == count
    assert ArchiveResolver(listing, "c", 0, 0).sweep().last_slot == count


@pytest.mark.slow
def test_resolving_is_linear_in_the_number_of_segments():
    assert count_lines(lambda: resolve_headers(800)) < 8.2 * count_lines(lambda: resolve_headers(100))
