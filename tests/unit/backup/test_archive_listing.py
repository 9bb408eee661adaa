"""A reader chooses headers by their names, reports only real holes, and names the files that could fill them."""

import gzip
import random
import shutil

import pytest
import trio

from replog.errors import Damaged
from replog.operations.backup import archive_listing, archive_resolver, archiver
from replog.operations.backup.archive_listing import list_archive
from replog.operations.backup.archive_resolver import check_archive
from replog.operations.backup.archiver import ArchiveOptions, Archiver
from replog.operations.backup.replay_source import stored_source
from replog.operations.backup.segment_file import damage_of, read_segment_header

from .test_archive_resolver import folder, logs, restore
from .untidy_archives import tear

__all__ = ["folder", "logs", "restore"]


@pytest.fixture
def chain(logs, folder, monkeypatch):
    """Write a segment for each of 24 slots, and let a reader look three segments back."""
    monkeypatch.setattr(archive_listing, "_OLDER_MAX", 3)
    return logs.own.write(folder, 1, *range(1, 25))


def test_a_replay_reads_no_header_far_before_its_backup(logs, folder, restore, chain, monkeypatch):
    read = set()
    monkeypatch.setattr(archive_listing, "read_segment_header", lambda one: read.add(one) or read_segment_header(one))
    restored = restore(20)
    assert (restored.stood.digest.hex(), restored.warnings) == (logs.own.digests[24], ())
    assert stored_source(logs.own.backup(20), folder).last_slot == 24
    assert read == {segment.path for segment in chain[16:]}


def scrubber(folder, last, troubles):
    running = Archiver(["127.0.0.1:9"], folder, ArchiveOptions(look_every_s=0), print, troubles.append)
    running._last_segment = last
    return running._scrub_forever


async def test_the_scrub_alternates_between_the_newest_and_ever_older_segments(folder, chain, monkeypatch):
    slots, troubles = [], []

    def record(segment):
        slots.append(segment.facts.last_slot)
        if slots.count(1) == 2:
            raise EOFError
        return ""

    monkeypatch.setattr(archiver, "damage_of", record)
    monkeypatch.setattr(archiver, "random_slot", lambda _: 7)
    with pytest.raises(EOFError), trio.fail_after(60):
        await scrubber(folder, chain[-1], troubles)()
    assert slots[:11] == [24, 23, 22, 7, 6, 5, 4, 24, 23, 22, 4]
    assert (set(slots), troubles) == (set(range(1, 25)), [])


async def test_the_scrub_reaches_every_segment_although_each_run_is_short(folder, chain, monkeypatch):
    slots = []

    def record(segment):
        slots.append(segment.facts.last_slot)
        if len(slots) % 7 == 0:
            raise EOFError
        return ""

    monkeypatch.setattr(archiver, "damage_of", record)
    monkeypatch.setattr(archive_listing, "secrets", random.Random(1))
    for _ in range(60):
        with pytest.raises(EOFError), trio.fail_after(60):
            await scrubber(folder, chain[-1], [])()
    assert (set(slots[::7]), set(slots)) == ({24}, set(range(1, 25)))


@pytest.mark.parametrize("harm", [tear, lambda one: one.path.write_bytes(b"")])
async def test_the_scrub_reads_every_header_only_once_for_damage_in_another_chain(
    logs, folder, chain, monkeypatch, harm
):
    def counting(folder, *slots):
        calls.append(len(slots))
        if len(calls) == 60:
            raise EOFError
        return list_archive(folder, *slots)

    calls, troubles = [], []
    harm(logs.own.write(folder, 2, 9)[0])
    monkeypatch.setattr(archiver, "list_archive", counting)
    with pytest.raises(EOFError), trio.fail_after(60):
        await scrubber(folder, chain[-1], troubles)()
    assert (len(troubles), calls.count(1)) == (1, 1)


@pytest.mark.parametrize("harm", [tear, lambda one: one.path.unlink(), lambda one: one.path.write_bytes(b"")])
@pytest.mark.parametrize("place", [14, 15, 16])
async def test_the_scrub_stops_at_damage_in_its_chain_in_any_batch(folder, chain, harm, place):
    harm(chain[place])
    with pytest.raises(Damaged), trio.fail_after(60):
        await scrubber(folder, chain[-1], [])()


def test_segments_that_are_pruned_during_a_check_are_no_flaw(folder, chain, monkeypatch):
    def pruning(count, read):
        def prune_and_read(one):
            found = read(one)
            for segment in chain[:count]:
                segment.path.unlink(missing_ok=True)
            return found

        return prune_and_read

    monkeypatch.setattr(archive_listing, "read_segment_header", pruning(5, read_segment_header))
    monkeypatch.setattr(archive_resolver, "damage_of", pruning(10, damage_of))
    listing = list_archive(folder)
    assert (listing.segments, check_archive(listing)) == (chain[5:], ([], []))


def test_a_hole_begins_only_where_an_earlier_chain_ends(logs, folder):
    logs.own.write(folder, 1, 20, 25)[0].path.unlink()
    _, middle, _ = logs.own.write(folder, 1, 8, 22, 30)
    logs.later.write(folder, 1, 5)
    assert list_archive(folder).holes == []
    middle.path.unlink()
    assert [(hole.first_slot, hole.last_slot) for hole in list_archive(folder).holes] == [(9, 20), (9, 22)]


@pytest.mark.parametrize("harm", [tear, lambda one: one.path.write_bytes(b"")])
def test_an_intact_copy_of_a_damaged_segment_is_advised(logs, folder, harm):
    (segment,) = logs.own.write(folder, 1, 20)
    shutil.copy(segment.path, f"{segment.path}.1")
    harm(segment)
    assert f"rename it to {segment.path.name}" in list_archive(folder).misnamed[0]


def test_compressed_segments_in_a_subfolder_are_named_if_the_archive_lacks_them(logs, folder):
    path = logs.own.write(folder, 1, 20)[0].path
    (folder / "2027/01").mkdir(parents=True)
    (folder / f"2027/01/{path.name}.gz").write_bytes(gzip.compress(path.read_bytes()))
    assert list_archive(folder).misnamed == []
    path.unlink()
    assert "unpack" in list_archive(folder).misnamed[0]
