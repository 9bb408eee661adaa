"""A restore stores the logged results: it runs no code, joins deltas that span slots, and crosses the switch."""

import secrets
from collections.abc import Callable
from contextlib import closing
from decimal import Decimal
from itertools import count
from pathlib import Path

import pytest
import trio
from crc32c import crc32c
from msgspec.structs import replace

import replog as library
from replog.apply.applier import Applier
from replog.apply.deltas.parts import split
from replog.apply.deploys.versions import LOGGED_RESULTS
from replog.apply.metadata import read_meta
from replog.apply.offline_replay import Diverged
from replog.apply.sessions.session_table import SessionOptions
from replog.apply.submission_format import ActivateCluster, Erase, Switch
from replog.errors import ConfigError, Refused, SchemaChanged
from replog.operations.backup.archive_listing import list_archive
from replog.operations.backup.archiver import ArchiveOptions, Archiver
from replog.operations.backup.disaster_recovery import make_plan, recover
from replog.operations.backup.restore import Restored, RestoreTarget, restore_backup
from replog.paxos.effects import LogWrite
from replog.paxos.messages import AcceptedSlot
from replog.paxos.values import NO_OP, Batch, encode_value, stamp_of
from replog.storage.datadir.layout import STATE_FOLDER
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.wire.client_messages import LogEntry
from shop_sm import Shop
from tests.unit.apply.accounts import Accounts

from .billing import Billing, BillingV2, InCents, Log, Rounding, call
from .test_install import BALLOT, formatted, log_of
from .test_salvage import FIVE

type NewLog = Callable[..., Log]

_directories = count()


class Tokens(Accounts):
    def apply(self, state: library.State, command: library.Command) -> bytes:
        state.put(command.payload, token := secrets.token_bytes(200))
        return token


class OnlyV2(library.Service, version=2, min_version=2):
    invoices = library.Table[int, InCents](row_version=2)


def restore(log: Log, **target: object) -> tuple[Restored, dict[bytes, bytes], Path]:
    """Restore into a new directory, and return the result, the rows and the state's folder."""
    directory = log.archive.with_name(f"restored-{next(_directories)}")
    point = RestoreTarget(archive=log.archive, **target)
    restored = restore_backup(log.backup, directory, node=1, founders=(1,), point=point)
    with closing(LmdbStateStore.open(directory / STATE_FOLDER)) as store:
        return restored, dict(store.scan(b"", None)), directory / STATE_FOLDER


def rows_of(log: Log) -> dict[bytes, bytes]:
    return dict(log.life.store.scan(b"", None))


@pytest.fixture
def log(new_log: NewLog) -> Log:
    """Return a log whose deltas span slots, with a backup."""
    log = new_log(Tokens())
    log.life.applier.part_bytes = 100
    log.save()
    return log


@pytest.mark.slow
def test_a_target_inside_a_delta_restores_its_batch_and_no_later_one(log: Log) -> None:
    expected = {}
    for key in (b"a", b"b"):
        first = log.last + 1
        log.submit(key)
        assert log.last > first + 1
        expected |= dict.fromkeys(range(first, log.last + 1), (log.last, rows_of(log)))
    log.submit(b"c")
    log.close_segment()
    for slot, (last, rows) in expected.items():
        for target in ({"slot": slot}, {"time_ms": stamp_of(log.life.log[slot])}):
            restored, found, _ = restore(log, **target)
            assert (restored.stood.applied_through, found) == (last, rows)


@pytest.mark.slow
def test_an_archive_that_ends_inside_a_delta_restores_only_what_comes_before(log: Log) -> None:
    whole = log.submit(b"a")
    rows = rows_of(log)
    log.submit(b"b")
    log.close_segment(through=whole + 2, has_digest=False)
    for target in ({"slot": whole + 1}, {"time_ms": stamp_of(log.life.log[whole + 1])}):
        with pytest.raises(Refused) as refusal:
            restore(log, **target)
        assert refusal.value.__notes__[0].endswith(f"--slot {whole}")
    for target in ({}, {"slot": whole}):
        restored, found, _ = restore(log, **target)
        assert (restored.stood.applied_through, found) == (whole, rows)


def test_a_target_inside_a_void_delta_restores_nothing_of_it(log: Log) -> None:
    whole = log.submit(b"a")
    rows = rows_of(log)
    log.life.log[log.submit(b"b")] = NO_OP
    log.close_segment(has_digest=False)
    for target in ({}, {"slot": whole + 1}):
        assert restore(log, **target)[1] == rows


@pytest.mark.parametrize("is_right", [True, False])
def test_a_digest_from_inside_a_delta_confirms_or_refutes_a_chain(log: Log, is_right: bool) -> None:
    log.skip()
    applier = log.life.applier
    applier.part_bytes = 5  # so many parts that one has a checkpoint
    log.submit(b"a")
    slot, digest = applier.summary().checkpoint
    assert 0 < slot < log.last
    log.close_segment(digests={slot: digest.hex() if is_right else "00"})
    if is_right:
        assert restore(log)[1] == rows_of(log)
    else:
        with pytest.raises(Diverged):
            restore(log)


async def test_the_archiver_ends_a_segment_only_after_a_whole_delta(log: Log) -> None:
    ends = [log.last, log.submit(b"a")]
    log.life.applier.part_bytes = 10
    log.life.slot(Erase())
    ends.append(log.last)
    log.submit(b"b")
    for name, segment_bytes, expected in (
        ("small", 1, [1, *range(2, ends[0] + 1), *ends[1:]]),
        ("large", 2**20, ends[2:]),
    ):
        (folder := log.archive / name).mkdir()
        archiver = Archiver([], folder, ArchiveOptions(segment_bytes=segment_bytes), print, print)
        for slot in range(1, log.last):
            await archiver._add(LogEntry(slot, log.life.log[slot]))
        listing = await trio.to_thread.run_sync(list_archive, folder)
        assert [segment.facts.last_slot for segment in listing.segments] == expected


@pytest.mark.slow
@pytest.mark.parametrize("machine", [None, OnlyV2, Billing, Accounts])
def test_an_archive_of_several_builds_and_versions_needs_none_of_them(new_log: NewLog, machine: type | None) -> None:
    log = new_log(Billing())
    log.submit(call(Billing.create, 1, "ann", Decimal(1)))
    log.save()
    for build in (Billing, Rounding, BillingV2):
        log.deploy(build())
        log.submit(call(Billing.add, 1, Decimal("0.25")))
    log.activate(2)
    log.close_segment()
    restored, rows, folder = restore(log, make_machine=machine)
    assert (restored.stood.digest, rows) == (log.life.applier.digest, rows_of(log))
    with closing(LmdbStateStore.open(folder)) as store:
        assert Applier(OnlyV2(), store).applied_through == read_meta(store).applied_through


class WithNotes(Billing):
    notes = library.Table[int, str]()

    @library.command
    def note(self) -> None:
        self.notes[1] = "text"


class WithOtherNotes(Billing):
    notes = library.Table[int, int]()


def test_a_restored_node_checks_its_code_against_the_last_leader(new_log: NewLog) -> None:
    log = new_log(Billing())
    log.save()
    log.deploy(WithNotes())
    log.submit(call(WithNotes.note))
    log.close_segment()
    with closing(LmdbStateStore.open(restore(log)[2])) as store:
        with pytest.raises(SchemaChanged):
            Applier(WithOtherNotes(), store)
        assert not Applier(WithNotes(), store).code_fit.is_due


@pytest.mark.slow
def test_an_archive_restores_to_both_sides_of_the_switch(new_log: NewLog) -> None:
    log = new_log(Billing(), cluster_version=LOGGED_RESULTS - 1)
    log.submit(call(Billing.create, 1, "ann", Decimal(1)))
    log.save()
    log.skip()  # only the switch confirms this chain
    expected = {log.submit(call(Billing.add, 1, Decimal("0.25"))): rows_of(log)}
    log.life.slot(Switch(log.last, log.life.applier.digest), ActivateCluster(LOGGED_RESULTS))
    expected[log.last] = rows_of(log)
    log.deploy(Rounding())
    log.submit(call(Billing.add, 1, Decimal("0.75")))
    expected[log.last] = rows_of(log)
    log.close_segment(has_digest=False)
    for slot, rows in expected.items():
        assert restore(log, make_machine=Billing, slot=slot)[1] == rows
    with pytest.raises(Diverged):
        restore(log, make_machine=Rounding)
    with pytest.raises(ConfigError, match="--state-machine"):
        restore(log)


class OtherShop(Shop):
    def apply(self, state: library.State, command: library.Command) -> bytes:
        state.put(b"other", b"1")
        return super().apply(state, command)


@pytest.mark.parametrize("machine", [Shop, OtherShop])
def test_the_slots_of_the_shop_run_as_the_logged_class(new_log: NewLog, machine: type) -> None:
    log = new_log(Shop())
    log.save()
    log.submit(b"any command")
    log.close_segment()
    restored, rows, _ = restore(log, make_machine=machine)
    assert (restored.stood.digest, rows) == (log.life.applier.digest, rows_of(log))


@pytest.mark.parametrize("kind", ["other base", "lost part", "no delta"])
def test_a_backup_from_right_after_a_void_batch_fits_its_archive(log: Log, kind: str) -> None:
    """The archive's log time at the backup's slot counts every timestamp, so the state's must too."""
    life = log.life
    late = Batch(life.applier.log_time_ms + 500, [])
    ballot, base = life.applier.last_batch.ballot, life.applier.last_batch
    values = {
        "other base": split(late, ballot, base._replace(slot=base.slot + 1), b"delta"),
        "lost part": [split(late, ballot, base, b"delta", part_bytes=3)[0], NO_OP],
        "no delta": [encode_value(late)],
    }
    for slot, value in enumerate(values[kind], log.last + 1):
        life.log[slot] = value
        life.applier.apply(slot, value)
    log.save()
    log.submit(b"a")
    log.close_segment()
    assert restore(log)[1] == rows_of(log)


@pytest.mark.parametrize("is_whole", [True, False])
def test_a_recovery_stores_each_whole_delta_and_reports_a_broken_one(log: Log, is_whole: bool) -> None:
    digests = [log.life.applier.digest]
    first = log.last + 1
    log.submit(b"a")
    digests.append(log.life.applier.digest)
    records = [AcceptedSlot(slot, BALLOT, crc32c(value), value) for slot, value in log.life.log.items()]
    survived = tuple(records if is_whole else records[:-1])
    directory = formatted(log.archive / "n3", membership=FIVE)
    with log_of(directory) as store:
        store.write([LogWrite(BALLOT, survived, survived[-1].slot)])
    plan = replace(make_plan([directory]), through=first)
    warnings: list[str] = []
    options = {"make_machine": Accounts, "sessions": SessionOptions(), "warn": warnings.append}
    _, stood, _ = recover(plan, log.archive / "new", **options)
    assert (stood.digest, len(warnings)) == (digests[is_whole], not is_whole)
