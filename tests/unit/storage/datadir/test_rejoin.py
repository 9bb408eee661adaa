"""After a crash at any step of a rejoin, no node runs under the old id."""

import os
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from replog.errors import Refused
from replog.node.state_jobs.witnesses import is_misplaced
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Member, Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.values import NO_OP
from replog.storage.datadir.cluster_fingerprint_file import read_genesis_file
from replog.storage.datadir.layout import ORIGIN_FILE, STATE_FOLDER, format_directory, open_directory
from replog.storage.datadir.rejoin import RejoiningDirectory
from replog.storage.state.interface import BARE_KEY
from replog.storage.state.lmdb_store import LmdbStateStore

N3, N4 = NodeId(3), NodeId(4)
FOUNDERS = Membership(1, (NodeId(1), NodeId(2), N3))
SINCE = Membership(2, (NodeId(1), NodeId(2)), (N4,), NodeId(5))


class Killed(BaseException):
    """Simulates the death of the process. ``except Exception`` does not catch it."""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Provide the data directory of n3, with a promise, an acceptance and a flushed state."""
    path = tmp_path / "n3"
    format_directory(path, node=N3, cluster=bytes(16), membership=FOUNDERS)
    found = open_directory(path)
    log = found.open_log()
    log.recover()
    ballot = Ballot(7, N3)
    log.write([LogWrite(ballot, (AcceptedSlot(Slot(1), ballot, 0, NO_OP),), None)])
    log.close()
    state = LmdbStateStore.open(found.state_path)
    state.write({b"key": b"value"})
    assert state.begin_flush(Slot(1))
    state.flush()
    state.end_flush()
    state.close()
    found.close()
    return path


def run_rejoin_steps(path: Path) -> None:
    """Run the disk steps of ``rejoin_directory``, which turn n3's directory into n4's."""
    with RejoiningDirectory(path) as place:
        if place.becoming is None and place.owner.node == N3:
            place.note(N4, FOUNDERS)
        if place.becoming is not None:
            place.become(SINCE, b"first batch")


def kill_at_fsync(step: int, monkeypatch: pytest.MonkeyPatch) -> Callable[[], int]:
    """Make fsync call number ``step`` raise ``Killed``, and return a function that gives the number of calls."""
    steps, sync = 0, os.fsync

    def fsync(descriptor: int) -> None:
        nonlocal steps
        steps += 1
        if steps == step:
            raise Killed
        sync(descriptor)

    monkeypatch.setattr(os, "fsync", fsync)
    return lambda: steps


def test_rejoin_keeps_the_state_and_discards_promises_and_acceptances(directory: Path) -> None:
    """A rejoin discards the promises and acceptances of the old id, and keeps the applied state (P9)."""
    run_rejoin_steps(directory)
    found = open_directory(directory)
    log = found.open_log()
    recovered = log.recover()
    assert (log.identity.node, recovered.promise.round, recovered.accepted) == (N4, 0, ())
    assert (recovered.membership, recovered.damaged_reason) == (SINCE, "")
    assert read_genesis_file(directory) == b"first batch"
    log.close()
    state = LmdbStateStore.open(found.state_path)
    assert (state.get(b"key"), state.durable_through) == (b"value", 1)
    state.close()
    found.close()


@pytest.mark.slow
def test_rejoin_can_be_rerun_after_a_crash_at_any_step(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After each crash, the directory is still n3's, is refused until the rejoin is rerun, or is already n4's."""
    seen = set()
    for step in range(1, 30):
        with monkeypatch.context() as patch:
            steps = kill_at_fsync(step, patch)
            try:
                run_rejoin_steps(directory)
            except Killed:
                pass
            else:
                assert steps() < step
                break
        try:
            found = open_directory(directory)
        except Refused as refused:
            assert "run `replog rejoin" in str(refused)  # noqa: PT017
            seen.add("nobody's")
            continue
        log = found.open_log()
        promised = log.recover().promise
        seen.add(f"{log.identity.node} {promised.round}")
        log.close()
        found.close()
    assert seen <= {"3 7", "nobody's", "4 0"}
    assert "nobody's" in seen
    assert not (directory / "rejoin").exists()


def test_a_copied_directory_can_rejoin_but_cannot_start(directory: Path) -> None:
    """A copied directory may lack later promises, so it must not start.

    Under a new id, the node has made no promises.
    """
    (directory / ORIGIN_FILE).write_text("another file")
    found = open_directory(directory)
    with pytest.raises(Refused, match="is a copy"):
        found.open_log()
    found.close()
    run_rejoin_steps(directory)
    found = open_directory(directory)
    found.open_log().close()
    found.close()


def test_rejoin_refuses_a_locked_missing_or_unidentifiable_directory(directory: Path, tmp_path: Path) -> None:
    """A rejoin refuses a directory that is in use, is absent, or has a corrupt or missing identity file.

    Each case has its own message, and the state is kept.
    """
    used = open_directory(directory)
    with pytest.raises(Refused, match="already held by this process"):
        RejoiningDirectory(directory)
    used.close()
    with pytest.raises(Refused, match="not a data directory"):
        RejoiningDirectory(tmp_path / "absent")
    (directory / "identity").write_bytes(b"damaged")
    with pytest.raises(Refused, match="the directory's node is unknown"):
        RejoiningDirectory(directory)
    (directory / "identity").unlink()
    with pytest.raises(Refused, match="identity is missing"):
        RejoiningDirectory(directory)
    assert (directory / STATE_FOLDER).is_dir()


@pytest.mark.slow
@pytest.mark.parametrize("is_witness", [False, True])
def test_a_witness_keeps_its_state_only_if_it_rejoins_as_a_witness(directory: Path, is_witness: bool) -> None:
    """A witness's state has no rows, so a node that rejoins as a full member must fetch a snapshot.

    Otherwise it could lead or answer from an empty state. A node that rejoins as a witness keeps the state.
    """
    found = open_directory(directory)
    state = LmdbStateStore.open(found.state_path)
    state.put_record(BARE_KEY, b"1")
    assert state.begin_flush(Slot(1))
    state.flush()
    state.close()
    found.close()
    with RejoiningDirectory(directory) as place:
        place.note(N4, FOUNDERS)
        place.become(msgspec.structs.replace(SINCE, described=(Member(N4, is_witness=is_witness),)))
    found = open_directory(directory)
    log = found.open_log()
    assert is_misplaced(found.state_path, log) != is_witness
    log.close()
    found.close()


def test_an_unreadable_genesis_file_is_not_taken_for_a_missing_one(tmp_path: Path) -> None:
    assert read_genesis_file(tmp_path) == b""
    (tmp_path / "genesis").mkdir()
    with pytest.raises(IsADirectoryError):
        read_genesis_file(tmp_path)
