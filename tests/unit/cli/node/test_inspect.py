"""``replog inspect`` and ``replog verify`` on intact and corrupt data directories."""

from pathlib import Path

import pytest
from crc32c import crc32c

from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.values import Batch, encode_value
from replog.storage.datadir.layout import IDENTITY_FILE, LOG_FOLDER, STATE_FOLDER, format_directory, open_directory
from replog.storage.lmdb.environment import DATA_FILE
from replog.storage.log.space import MIB, LogLimits
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.directories import quick_path
from tests.unit.cli.conftest import Replog
from tests.unit.storage.page_size import PAGE_BYTES

__all__ = ["quick_path"]

CLUSTER = bytes(range(16))
MEMBERS = Membership(1, (NodeId(1), NodeId(2), NodeId(3)))
BALLOT = Ballot(4, NodeId(3))


def record(slot: int) -> AcceptedSlot:
    """Return the record for ``slot``. The value of slot 12 is large enough to be stored in pieces."""
    value = encode_value(Batch(1_700_000_000_000 + slot, (b"needle %06d" % slot + bytes(10_000 * (slot == 12)),)))
    return AcceptedSlot(Slot(slot), BALLOT, crc32c(value), value)


@pytest.fixture
def directory(quick_path: Path) -> Path:
    """Create a stopped node's directory with 30 slots, chosen through 27, applied through 20, compacted through 5."""
    path = quick_path / "node"
    format_directory(path, node=NodeId(2), cluster=CLUSTER, membership=MEMBERS)
    held = open_directory(path)
    store = held.open_log(LogLimits(map_step_bytes=MIB))
    store.recover()
    store.write([LogWrite(BALLOT, tuple(record(slot) for slot in range(1, 31)), Slot(27))])
    store.compact(Slot(5), slots_max=10)
    store.close()
    state = LmdbStateStore.open(held.state_path, map_step_bytes=MIB)
    state.write({b"key": b"value"})
    state.begin_flush(Slot(20))
    state.flush()
    state.end_flush()
    state.close()
    held.close()
    return path


def damage(path: Path, needle: bytes) -> None:
    """Flip one bit in every occurrence of ``needle`` in the log's data file."""
    data_path = path / LOG_FOLDER / DATA_FILE
    data = data_path.read_bytes()
    assert needle in data
    data_path.write_bytes(data.replace(needle, bytes([needle[0] ^ 1]) + needle[1:]))


# --- inspect ---


def test_inspect_prints_identity_promise_membership_and_log_positions(replog: Replog, directory: Path) -> None:
    """The summary shows the node's identity, promise, membership and log positions."""
    done = replog("inspect", directory)
    assert done.code == 0
    lines = dict(line.split(maxsplit=1) for line in done.out.splitlines()[:11])
    assert lines["directory"] == f"{directory} (not in use)"
    assert lines["cluster"] == CLUSTER.hex()
    assert lines["node"] == "n2, founded with n1, n2, n3"
    assert lines["promise"] == "4.n3"
    assert lines["members"] == "version 1: n1, n2, n3"
    assert lines["chosen"] == "through slot 27"
    assert lines["compacted"] == "through slot 5"
    assert lines["applied"].startswith("through slot 20 on disk")
    assert lines["log"].startswith("25 slots, 3 of them above the chosen ones;")


def test_inspect_lists_the_newest_or_the_requested_slots(replog: Replog, directory: Path) -> None:
    """Each listed slot shows its ballot and whether it is known to be chosen."""
    table = replog("inspect", directory).out.split("CONTENT\n")[1].splitlines()
    assert [line.split()[:3] for line in table] == [
        ["chosen" if slot <= 27 else "accepted", "4.n3", str(slot)] for slot in range(21, 31)
    ]
    table = replog("inspect", directory, "--slots", "4:8").out.split("CONTENT\n")[1].splitlines()
    assert [line.split()[2] for line in table] == ["6", "7"]


def test_inspect_json_has_the_same_facts_as_the_text(replog: Replog, directory: Path) -> None:
    """``--json`` has the same facts as the text output, as separate fields."""
    fields = replog("inspect", directory, "--slots", "27:29", "--json").fields
    assert (fields["schema"], fields["node"], fields["holder"]) == (1, "n2", "")
    log, state = fields["log"], fields["state"]
    assert (log["promise"], log["chosen_through"], log["compacted_through"]) == ("4.n3", 27, 5)
    assert (log["slot_count"], log["accepted_count"], log["last_slot"]) == (25, 3, 30)
    assert log["live_bytes"] <= log["file_bytes"] == (directory / LOG_FOLDER / DATA_FILE).stat().st_size
    assert (state["applied_through"], state["row_count"]) == (20, 1)
    assert [(slot["slot"], slot["status"], slot["ballot"]) for slot in log["slots"]] == [
        (27, "chosen", "4.n3"),
        (28, "accepted", "4.n3"),
    ]


def test_inspect_shows_a_node_that_never_ran(replog: Replog, tmp_path: Path) -> None:
    """Straight after ``init`` there is no state and no slot."""
    path = tmp_path / "node"
    format_directory(path, node=NodeId(1), cluster=CLUSTER, membership=MEMBERS)
    done = replog("inspect", path)
    assert done.code == 0
    assert "none yet" in done.out
    assert "CONTENT" not in done.out


def test_inspect_shows_a_corrupt_slot_as_a_table_row(replog: Replog, directory: Path) -> None:
    """A corrupt slot appears as a row of the table, with the reason."""
    damage(directory, b"needle 000026")
    done = replog("inspect", directory)
    assert done.code == 0
    (line,) = [line for line in done.out.splitlines() if line.startswith("damaged ")]
    assert "26" in line
    assert "its record fails its checksum" in line


@pytest.mark.parametrize("command", ["inspect", "verify"])
def test_a_path_that_is_not_a_data_directory_is_refused(replog: Replog, tmp_path: Path, command: str) -> None:
    """A path that is not a data directory exits with 4, and the message does not suggest ``replog init``."""
    done = replog(command, tmp_path / "absent")
    assert done.code == 4
    assert "is not a data directory" in " ".join(done.err.split())
    assert "replog init" not in done.err


# --- verify ---


def test_verify_accepts_an_intact_directory(replog: Replog, directory: Path) -> None:
    """``verify`` exits with 0 and reports how many slots and rows it read."""
    done = replog("verify", directory)
    assert done.code == 0
    assert "read 25 slots in" in done.out
    assert done.out.splitlines()[-1] == "intact"
    fields = replog("verify", directory, "--json").fields
    assert fields["is_intact"] is True
    assert fields["findings"] == []
    assert (fields["slot_count"], fields["state_row_count"]) == (25, 1)


def findings(replog: Replog, directory: Path) -> list[tuple[str, str]]:
    """Run ``verify``, assert exit code 5, and return each finding's problem and consequence."""
    done = replog("verify", directory, "--json")
    assert done.code == 5
    assert done.fields["is_intact"] is False
    return [(found["problem"], found["consequence"]) for found in done.fields["findings"]]


def test_verify_reports_each_corrupt_slot_and_its_consequence(replog: Replog, directory: Path) -> None:
    """A corrupt chosen slot can be fetched from peers, while an unchosen one makes the node abstain.

    ``verify`` reports both and does not modify the log.
    """
    damage(directory, b"needle 000007")
    damage(directory, b"needle 000028")
    before = (directory / LOG_FOLDER / DATA_FILE).read_bytes()
    chosen, accepted = findings(replog, directory)
    assert "slot 7, committed" in chosen[0]
    assert "fetches it from the others" in chosen[1]
    assert "slot 28, not known to be committed" in accepted[0]
    assert "runs without a vote" in accepted[1]
    text = replog("verify", directory).out
    assert text.count("damaged  log/data.mdb: slot") == 2
    assert (directory / LOG_FOLDER / DATA_FILE).read_bytes() == before


def test_verify_reports_consecutive_corrupt_slots_as_one_range(replog: Replog, directory: Path) -> None:
    """Consecutive corrupt slots are reported as one range, because one bad disk block can hold hundreds of them."""
    for slot in (7, 8, 9, 11, 28, 29):
        damage(directory, b"needle %06d" % slot)
    places = [problem.split(",")[0] for problem, _ in findings(replog, directory)]
    assert places == ["slots 7 to 9", "slot 11", "slots 28 to 29"]


def test_verify_continues_after_a_corrupt_identity_file(replog: Replog, directory: Path) -> None:
    """A corrupt identity file is the only finding, because ``verify`` continues with the copy in the log."""
    path = directory / IDENTITY_FILE
    path.write_bytes(path.read_bytes()[:-1] + b"?")
    ((problem, consequence),) = findings(replog, directory)
    assert problem == "the file fails its checksum"
    assert "copy in the log is used" in consequence


@pytest.mark.parametrize("folder", [LOG_FOLDER, STATE_FOLDER])
def test_verify_reports_a_truncated_data_file(replog: Replog, directory: Path, folder: str) -> None:
    """A truncated data file, which would crash the process inside LMDB, produces a finding that names the file."""
    path = directory / folder / DATA_FILE
    with path.open("r+b") as file:
        file.truncate(3 * PAGE_BYTES)
    ((problem, consequence),) = findings(replog, directory)
    assert str(path) in problem
    assert consequence.startswith({LOG_FOLDER: "the node does not start", STATE_FOLDER: "the node stops"}[folder])


def test_verify_reports_a_state_older_than_the_compaction_point(replog: Replog, directory: Path) -> None:
    """A state that is older than the log's compaction point cannot catch up by replaying the log."""
    held = open_directory(directory)
    store = held.open_log()
    store.recover()
    store.compact(Slot(25), slots_max=100)
    store.close()
    held.close()
    ((problem, _consequence),) = findings(replog, directory)
    assert "is at slot 20 and the log begins after slot 25" in problem


# --- beside a running node ---


def test_a_directory_name_that_is_not_valid_utf8_works(replog: Replog, tmp_path: Path) -> None:
    """A directory name that is not valid UTF-8 works, and is printed with escapes."""
    place = tmp_path / "d\udcff"
    assert replog("init", place, "--node", "n1", "--member", "n1=h:1").code == 0
    for word in ("inspect", "verify"):
        told = replog(word, place)
        assert (told.code, "d\\udcff" in told.out) == (0, True), told.err


@pytest.mark.slow
def test_a_partially_formatted_directory_is_recognised(replog: Replog, tmp_path: Path) -> None:
    """``init`` and ``inspect`` recognise a partially formatted directory. One with other files is "not empty"."""
    (tmp_path / "half" / "log").mkdir(parents=True)
    (tmp_path / "other").mkdir()
    (tmp_path / "other" / "letter.txt").touch()
    again = replog("init", tmp_path / "half", "--node", "n1", "--member", "n1=h:1")
    assert (again.code, "formatting was interrupted" in again.err) == (4, True)
    assert "remove the directory and format it again" in again.err
    assert "formatting was interrupted" in replog("inspect", tmp_path / "half").err
    other = replog("init", tmp_path / "other", "--node", "n1", "--member", "n1=h:1")
    assert (other.code, "is not empty (it has letter.txt)" in other.err) == (4, True)


def test_an_unusable_path_is_refused_and_is_not_a_storage_failure(replog: Replog, tmp_path: Path) -> None:
    """A path that cannot be a directory exits with 4 (refused), not with the code for a storage failure."""
    (tmp_path / "file").touch()
    for place in (tmp_path / "file", tmp_path / "file" / "below", tmp_path / ("x" * 300)):
        told = replog("init", place, "--node", "n1", "--member", "n1=h:1")
        assert (told.code, "can't be formatted" in told.err) == (4, True), told.err


@pytest.mark.slow
@pytest.mark.parametrize("command", ["inspect", "verify"])
def test_a_long_check_shows_its_progress_on_stderr(
    replog: Replog, directory: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    state = LmdbStateStore.open(directory / STATE_FOLDER, map_step_bytes=MIB)
    state.write({b"%0400d" % number: bytes((PAGE_BYTES - 4096) // 9) for number in range(1_499)})
    state.begin_flush(Slot(21))
    state.flush()
    state.end_flush()
    state.close()
    monkeypatch.setattr("replog.cli.views.progress._LINE_EVERY_S", 0.0)
    done = replog(command, directory, "--json")
    pages = [line for line in done.err.splitlines() if "pages" in line]
    assert (len(set(pages)) > 5, pages[-1].endswith("1,500 of 1,500 rows")) == (True, True)
    assert ("checksums of the state: 1,000 of 1,500 rows" in done.err) == (command == "verify")
    assert (done.code, done.fields["schema"]) == (0, 1)
