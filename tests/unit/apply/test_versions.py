"""The log entries that change the cluster version and the state machine's version."""

from typing import Any

import msgspec
import pytest

from replog import Service
from replog.apply.applier import Applier
from replog.apply.deploys.versions import BASE_CLUSTER_VERSION, NEWEST_CLUSTER_VERSION, Versions
from replog.apply.metadata import begin_new_timeline, read_meta
from replog.apply.outcomes import Replies, SessionOpened, SubmissionRefused
from replog.apply.submission_format import (
    ActivateCluster,
    ActivateMachine,
    Commands,
    FoundCluster,
    LoggedSubmission,
    MigrateStep,
    OpenSession,
    PrepareCluster,
)
from replog.errors import UnsupportedVersion
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.values import Batch, encode_value
from replog.state_machine import CURSOR_BYTES_MAX, Migration, State, StateMachine, version_range
from replog.storage.datadir.create import FOUNDING_VERSION
from replog.storage.state.memory_store import MemoryStateStore
from replog.wire.client_messages import Submit, admit

from .accounts import Accounts, AccountsOnlyV2, AccountsV2, BrokenMigration
from .harness import KEY

OLD, NEW = BASE_CLUSTER_VERSION, NEWEST_CLUSTER_VERSION
ACTIVATE = ActivateMachine(2, membership_version=1)


class Replica:
    """An applier with one session. Each call applies one slot."""

    def __init__(self, machine: StateMachine, *first: LoggedSubmission, process: str = "") -> None:
        self.store = MemoryStateStore()
        self.applier = Applier(machine, self.store, process=process)
        self._sequence = 1
        (opened,) = self.slot(*first, OpenSession(KEY))
        assert isinstance(opened, SessionOpened)
        self._session = opened.session

    def slot(self, *submissions: LoggedSubmission) -> list[object]:
        value = encode_value(Batch(1, list(map(msgspec.msgpack.encode, submissions))))
        return [message for _, message, _ in self.applier.apply(Slot(self.applier.applied_through + 1), value)]

    def commands(self, *payloads: bytes) -> Commands:
        self._sequence += len(payloads)
        return Commands(self._session, self._sequence - len(payloads), 1, list(payloads), KEY)

    def flush(self) -> None:
        assert self.applier.begin_flush()
        self.applier.flush()
        self.applier.end_flush()

    def restart(self, machine: StateMachine, process: str = "") -> None:
        self.store.crash()
        self.applier = Applier(machine, self.store, process=process)

    def migrate(self) -> None:
        while (progress := self.applier.versions.migration) is not None and not progress.error:
            self.slot(MigrateStep(2, progress.steps))

    @property
    def rows(self) -> bytes:
        return self.applier.query(b"")


def with_rows(machine: StateMachine) -> Replica:
    """Return a replica at machine version 1 that has five rows."""
    replica = Replica(machine, FoundCluster(NEW, 1))
    replica.slot(replica.commands(b"a", b"b", b"c", b"d", b"e"))
    return replica


# --- class keywords ---


def test_versions_default_to_one_and_are_inherited() -> None:
    assert [version_range(one) for one in (Accounts, AccountsV2, BrokenMigration(), AccountsOnlyV2)] == [
        (1, 1),
        (1, 2),
        (1, 2),
        (2, 2),
    ]


def test_a_machines_own_version_attribute_is_left_alone() -> None:
    class Own(Accounts, version=3):
        version = "blue"

    assert (Own.version, version_range(Own)) == ("blue", (1, 3))


@pytest.mark.parametrize(
    ("keywords", "error"),
    [
        ({"version": 0}, ValueError),
        ({"version": 2**31 + 1}, ValueError),
        ({"min_version": 2}, ValueError),
        ({"version": "2"}, TypeError),
        ({"version": True}, TypeError),
        ({"version": 2, "min_version": 1.0}, TypeError),
    ],
)
def test_invalid_class_keywords_are_rejected(keywords: dict[str, Any], error: type[Exception]) -> None:
    with pytest.raises(error, match="version"):
        type("Bad", (Accounts,), {}, **keywords)


# --- the cluster version ---


def test_the_founding_version_is_the_newest_cluster_version() -> None:
    assert FOUNDING_VERSION == NEWEST_CLUSTER_VERSION


def test_only_the_first_batch_founds_a_cluster() -> None:
    founded, older = Replica(AccountsV2(), FoundCluster(NEW, 2), FoundCluster(NEW, 1)), Replica(AccountsV2())
    older.slot(FoundCluster(NEW, 2))
    assert (founded.applier.versions, older.applier.versions) == (Versions(NEW, 2, first_machine=2), Versions(OLD, 1))


def test_a_cluster_that_release_0_13_founded_records_no_first_version() -> None:
    assert Replica(AccountsV2(), FoundCluster(16, 2)).applier.versions == Versions(16, 2)


def test_the_state_records_the_active_version_and_not_the_programs() -> None:
    replica = Replica(Accounts())
    replica.flush()
    assert read_meta(replica.store).apply_version == OLD
    replica.slot(ActivateCluster(NEW))
    replica.flush()
    assert read_meta(replica.store).apply_version == NEW
    assert begin_new_timeline(replica.store, b"c" * 16).apply_version == NEW
    assert Applier(Accounts(), replica.store).versions.cluster == NEW


def test_preparing_marks_the_state_and_changes_no_digest() -> None:
    """A node of the previous release skips the entry, and must still agree with the others."""
    prepared, skipping = Replica(Accounts()), Replica(Accounts())
    prepared.slot(PrepareCluster(NEW))
    skipping.slot()
    assert (prepared.applier.digest, prepared.applier.versions) == (skipping.applier.digest, Versions())
    assert prepared.applier.local_versions.durable == OLD
    prepared.flush()
    assert prepared.applier.local_versions.durable == read_meta(prepared.store).apply_version == NEW


def test_a_mark_made_during_a_flush_is_not_reported_as_durable() -> None:
    replica = Replica(Accounts())
    assert replica.applier.begin_flush()
    replica.slot(PrepareCluster(NEW))
    replica.applier.flush()
    replica.applier.end_flush()
    assert replica.applier.local_versions.durable == read_meta(replica.store).apply_version == OLD


def test_an_activation_enters_the_digest_once() -> None:
    twice, once, never = (Replica(Accounts()) for _ in range(3))
    twice.slot(ActivateCluster(NEW), ActivateCluster(NEW), ActivateCluster(OLD))
    once.slot(ActivateCluster(NEW))
    never.slot()
    assert twice.applier.digest == once.applier.digest != never.applier.digest


def test_a_cluster_version_of_a_later_release_stops_the_node() -> None:
    replica = Replica(Accounts())
    replica.slot(PrepareCluster(NEW + 1))
    assert replica.applier.local_versions.prepared == OLD
    with pytest.raises(UnsupportedVersion, match="release of replog is too old"):
        replica.slot(ActivateCluster(NEW + 1))


def test_a_witness_follows_the_cluster_version_but_needs_no_machine_version() -> None:
    replica = Replica(Accounts())
    replica.applier.strip()
    replica.slot(PrepareCluster(NEW))
    assert replica.applier.local_versions.prepared == NEW
    replica.slot(ActivateCluster(NEW), ACTIVATE)
    replica.flush()
    replica.restart(AccountsOnlyV2())
    assert replica.applier.versions == Versions(NEW)


def test_a_witness_ignores_a_late_activation_of_an_older_cluster_version() -> None:
    replica = Replica(Accounts())
    replica.applier.strip()
    replica.slot(ActivateCluster(NEW), ActivateCluster(NEW - 1))
    assert replica.applier.versions == Versions(NEW)


@pytest.mark.parametrize("entry", [FoundCluster(NEW, 1), PrepareCluster(NEW), ActivateCluster(NEW), ACTIVATE])
def test_a_client_may_not_submit_a_control_entry(entry: LoggedSubmission) -> None:
    refusal = admit(Submit(0, msgspec.msgpack.encode(entry)))
    assert isinstance(refusal, SubmissionRefused)
    assert refusal.code == "not_yours"


# --- the machine version ---


def test_a_command_gets_the_version_in_force_at_its_place_in_the_log() -> None:
    replica = Replica(AccountsV2(), FoundCluster(NEW, 1))
    outcomes = replica.slot(replica.commands(b"a"), ACTIVATE, replica.commands(b"b"))
    assert [one.replies for one in outcomes if isinstance(one, Replies)] == [[b"1"], [b"2"]]
    replica.flush()
    replica.restart(AccountsV2())
    replica.slot(replica.commands(b"c"))
    assert replica.rows == b"v1,v2,v2"


def test_an_activation_needs_the_new_cluster_version() -> None:
    replica = Replica(AccountsV2())
    replica.slot(ACTIVATE)
    assert replica.applier.versions == Versions()


def test_an_activation_has_no_effect_after_a_membership_that_the_leader_did_not_check() -> None:
    replica = with_rows(AccountsV2())
    replica.applier.apply(Slot(3), encode_value(Membership(2, (NodeId(1),), (NodeId(2),))))
    replica.slot(ACTIVATE)
    assert replica.applier.versions.machine == 1
    replica.slot(ActivateMachine(2, membership_version=2))
    assert replica.applier.versions.machine == 2


def test_a_version_never_decreases() -> None:
    replica = Replica(AccountsV2(), FoundCluster(NEW, 2))
    replica.slot(ActivateMachine(1, 1), ACTIVATE)
    assert replica.applier.versions == Versions(NEW, 2, first_machine=2)


def test_code_that_is_too_old_stops_before_the_slot_and_newer_code_continues() -> None:
    replica = with_rows(Accounts())
    replica.flush()
    with pytest.raises(UnsupportedVersion, match=r"wrong state machine.*too old.*version 2 is in force at slot 3"):
        replica.slot(ACTIVATE)
    replica.restart(AccountsV2())
    assert replica.applier.applied_through == 2
    replica.slot(ACTIVATE)
    replica.flush()
    with pytest.raises(UnsupportedVersion, match="too old"):
        replica.restart(Accounts())


def test_code_that_is_too_new_stops_until_the_migration_has_ended() -> None:
    with pytest.raises(UnsupportedVersion, match="too new"):
        Replica(AccountsOnlyV2(), FoundCluster(NEW, 1))
    replica = with_rows(AccountsV2())
    replica.slot(ACTIVATE)
    replica.flush()
    with pytest.raises(UnsupportedVersion, match=r"too new.*migration from version 1 to 2 is unfinished"):
        replica.restart(AccountsOnlyV2())
    replica.migrate()
    replica.flush()
    replica.restart(AccountsOnlyV2())
    assert replica.rows == b"v1+,v1+,v1+,v1+,v1+"


def test_a_state_too_old_for_the_code_is_marked_outdated() -> None:
    """A node with a code fingerprint marks its state as outdated and keeps running, because it may get a snapshot."""
    replica = Replica(AccountsOnlyV2(), FoundCluster(NEW, 1), process="new")
    assert replica.applier.refutation is not None
    assert replica.applier.refutation.is_outdated


def test_the_preparation_of_an_unknown_version_ends_its_slot_at_once() -> None:
    class Earlier(Service):
        pass

    replica = Replica(Earlier(), FoundCluster(NEW, 1), process="old")
    assert replica.slot(ACTIVATE, replica.commands(b"a")) == []
    assert replica.applier.refutation.is_outdated
    assert (replica.applier.applied_through, replica.applier.counters.commands_applied) == (2, 0)


# --- migration ---


def test_each_step_runs_once_although_entries_repeat_and_the_node_crashes() -> None:
    replica = with_rows(AccountsV2())
    replica.slot(ACTIVATE, MigrateStep(2, 1), MigrateStep(3, 0))
    assert replica.rows == b"v1,v1,v1,v1,v1"
    replica.slot(MigrateStep(2, 0), MigrateStep(2, 0), ACTIVATE, replica.commands(b"d"))
    assert replica.rows == b"v1+,v1+,v1,v2,v1"
    replica.flush()
    replica.slot(MigrateStep(2, 1))
    replica.restart(AccountsV2())
    replica.migrate()
    assert (replica.rows, replica.applier.versions) == (b"v1+,v1+,v1+,v2,v1+", Versions(NEW, 2))


def test_a_failed_step_is_undone_and_pauses_the_migration_until_the_next_activation() -> None:
    replica = with_rows(BrokenMigration())
    replica.slot(ACTIVATE)
    replica.migrate()
    replica.flush()
    replica.restart(AccountsV2())
    replica.slot(MigrateStep(2, 1), ActivateMachine(3, 1))
    progress = replica.applier.versions.migration
    assert progress is not None
    assert (progress.steps, progress.failures, progress.error) == (1, 1, "KeyError: 'balance'")
    assert replica.rows == b"v1+,v1+,v1,v1,v1"
    replica.slot(ACTIVATE)
    replica.migrate()
    assert replica.rows == b"v1+,v1+,v1+,v1+,v1+"


@pytest.mark.parametrize("cursor", ["text", True, bytes(CURSOR_BYTES_MAX + 1)], ids=["str", "bool", "long"])
def test_an_invalid_cursor_fails_the_step(cursor: Any) -> None:
    class Invalid(AccountsV2):
        def migrate_step(self, state: State, migration: Migration) -> Any:
            return cursor

    replica = with_rows(Invalid())
    replica.slot(ACTIVATE, MigrateStep(2, 0))
    assert replica.applier.versions.migration is not None
    assert "migrate_step" in replica.applier.versions.migration.error


def test_the_digest_covers_the_cursor_but_not_the_error_text() -> None:
    def digest_after(result: bytes | Exception) -> bytes:
        class Stepping(AccountsV2):
            def migrate_step(self, state: State, migration: Migration) -> bytes:
                if isinstance(result, Exception):
                    raise result
                return result

        replica = with_rows(Stepping())
        replica.slot(ACTIVATE, MigrateStep(2, 0))
        return replica.applier.digest

    assert digest_after(b"a") != digest_after(b"b")
    assert digest_after(ValueError("one")) == digest_after(ValueError("another")) != digest_after(b"")
