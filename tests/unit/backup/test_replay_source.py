"""``history``, ``bisect`` and ``upgrade rehearse`` do not take another cluster's chain for this cluster's log."""

import pytest

from replog.errors import Refused
from replog.operations.backup.replay_source import stored_source
from replog.operations.backup.upgrade_rehearsal import rehearse
from replog.operations.backup.write_journal import journaled_replay
from tests.unit.node.machines import Ledger

from .untidy_archives import KnownLog

DOUBT = "a new chain begins after slot 20"


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    return KnownLog(tmp_path_factory.mktemp("logs") / "own")


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    return KnownLog(tmp_path_factory.mktemp("logs") / "other", 10**6)


@pytest.fixture
def folder(quick_path, own):
    own.write(quick_path / "archive", 1, 20)
    return quick_path / "archive"


def journal_span(backup, folder):
    source = stored_source(backup, folder)
    with source.temporary_state(print) as store, journaled_replay(source, store, Ledger(), print) as (_, span):
        return span


def test_a_replay_ends_before_a_chain_without_a_digest(own, other, folder):
    other.write(folder, 21, 30, has_digests=False)
    for result in (journal_span(own.backup(10), folder), rehearse(own.backup(10), folder, Ledger())):
        assert result.last_slot == 20
        assert DOUBT in result.gap
    min(folder.iterdir()).unlink()
    with pytest.raises(Refused, match=DOUBT):
        rehearse(own.backup(20), folder, Ledger())


def test_a_mismatch_in_a_new_chain_is_not_blamed_on_the_code_alone(own, other, folder):
    other.write(folder, 21, 30)
    with pytest.raises(Refused, match=DOUBT):
        journal_span(own.backup(10), folder)
    assert DOUBT in rehearse(own.backup(10), folder, Ledger()).warnings[0]


def test_a_chain_that_a_digest_confirms_is_replayed_without_a_warning(own, folder):
    own.write(folder, 21, 30)
    for result in (journal_span(own.backup(10), folder), rehearse(own.backup(10), folder, Ledger())):
        assert (result.last_slot, result.gap, result.warnings) == (30, "", ())
