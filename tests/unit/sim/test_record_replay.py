"""A recorded run replays without a difference. With other code or another recording, the replay names one."""

import json
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar
from unittest.mock import Mock

import attrs
import crc32c
import msgspec
import pytest
from msgspec.inspect import type_info

from replog.apply.outcomes import Replies
from replog.apply.submission_format import Commands, decode_submission
from replog.cli.app import build_app
from replog.cli_kit import run
from replog.errors import ConfigError
from replog.node.driver.apply_queue import ApplyQueue
from replog.node.interface.applier_port import ApplierPort, ChangeFeedPort, CountersPort
from replog.node.interface.events import ClientMessages, Event, LogFull, PeerMessages
from replog.node.recording import recorder as recording
from replog.node.recording.format import MAGIC, Beginning, Call, Put, Turn, encode_frame, read_frames
from replog.node.recording.interceptors import applier_redactions
from replog.node.recording.recorder import Recorder
from replog.node.recording.redactor import Redactor
from replog.node.recording.taped_interface import member_types
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.messages import Accept, AcceptedSlot, Learn, Promise, SnapshotChunk
from replog.paxos.replication.acceptor import Acceptor
from replog.paxos.values import Batch, encode_value
from replog.sim.host.options import HostOptions
from replog.sim.host.storage_io import SimLogPort
from replog.sim.recording_replay import RecordReplay, replay_record
from replog.sim.runner import Simulation
from replog.sim.workload import RegisterWorkload
from replog.wire.client_messages import Query, Submit
from replog.wire.version_negotiation import RELEASE

_T = TypeVar("_T")

STEPS = 1_500
ROOM_BYTES = 2**26
SEED = 15
"""A seed that gives three long process runs with many commands and reads."""


def unchanged(answer: Any) -> Any:
    return answer


class SensitiveDataCollector(Recorder):
    """A recorder that also collects the sensitive data which a redacted recording must not contain."""

    def __init__(self, path: Path, **options: Any) -> None:
        super().__init__(path, **options)
        self.path = path
        self.heard: set[bytes] = set()

    def put(self, event: Event) -> None:
        super().put(event)
        for message in event.messages if isinstance(event, ClientMessages) else ():
            if isinstance(message, Submit):
                submission = decode_submission(message.submission)
                self.heard |= {message.secret, submission.key}
                self.heard.update(submission.payloads if isinstance(submission, Commands) else ())
            elif isinstance(message, Query):
                self.heard.update(message.requests)

    def call(self, line: str, kind: Any, act: Callable[[], _T], hide: Callable[[_T], Any] = unchanged) -> _T:
        answer = super().call(line, kind, act, hide)
        if line.startswith("applier.run("):
            told = [told for key, told, weight in answer or () if self.concerns((key, told, weight))]
            self.heard.update(*(one.replies for one in told if isinstance(one, Replies)))
        elif line.startswith(("applier.query(", "applier.long_queries.resume(")) and answer is not None:
            assert isinstance(answer, bytes)
            self.heard.add(answer)
        return answer


def record_runs(
    folder: Path,
    seed: int = SEED,
    *,
    is_with_contents: bool = False,
    bytes_max: int = ROOM_BYTES,
    tune: Callable[[HostOptions], None] = lambda _options: None,
    on_record: Callable[[SensitiveDataCollector], None] = lambda _recorder: None,
) -> list[Path]:
    """Simulate a cluster, and return the path of the recording of each process run."""
    simulation = Simulation(seed, replicas=3, workload=RegisterWorkload(), steps=STEPS, trace=None)
    recorders: list[SensitiveDataCollector] = []

    def new_recorder() -> Recorder:
        path = folder / f"{seed}-{len(recorders)}.record"
        recorders.append(SensitiveDataCollector(path, bytes_max=bytes_max, is_with_contents=is_with_contents))
        return recorders[-1]

    for host in simulation.hosts.values():
        host.new_recorder = new_recorder
        host.options.rollback_rate = 0.0  # only this release replays its traces
        tune(host.options)
    simulation.run()
    for recorder in recorders:
        recorder.close()
        on_record(recorder)
    return [recorder.path for recorder in recorders]


def replayed(path: Path) -> RecordReplay:
    return replay_record(path, lambda _line: None)


def turns_of(path: Path) -> Iterator[Turn]:
    return (frame for frame in read_frames(path) if isinstance(frame, Turn))


def longest(paths: list[Path]) -> Path:
    return max(paths, key=lambda path: path.stat().st_size)


def accepts_one(turn: Turn) -> bool:
    """Return whether the driver iteration received only one Accept and wrote it to the log."""
    match turn.events:
        case [PeerMessages(_, [Accept()])]:
            return any(isinstance(entry, Call) and " writes slots " in entry.line for entry in turn.entries)
    return False


def first_accept(paths: list[Path]) -> tuple[Path, Turn]:
    """Return the first driver iteration that handles a single Accept, with the path of its recording."""
    return next((path, turn) for path in paths for turn in turns_of(path) if accepts_one(turn))


def rewrite(path: Path, change: Callable[[Turn], Turn]) -> None:
    """Rewrite a recording in place, applying ``change`` to each driver iteration."""
    frames = [frame if isinstance(frame, Beginning) else change(frame) for frame in read_frames(path)]
    path.write_bytes(MAGIC + b"".join(map(encode_frame, frames)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "is_with_contents"),
    [
        pytest.param(seed, is_with_contents, marks=() if is_with_contents == (seed in (2, 20)) else pytest.mark.long)
        for seed in (1, 2, 8, 20, 103)
        for is_with_contents in (False, True)
    ],
)
def test_every_simulated_node_run_can_be_replayed(tmp_path: Path, seed: int, is_with_contents: bool) -> None:
    """A recording holds everything needed to replay elections, snapshot installs, corruption and disk failures."""
    for path in record_runs(tmp_path, seed, is_with_contents=is_with_contents):
        told = replayed(path)
        assert told.difference is None, str(told.difference)
        assert told.turns == len(list(turns_of(path))) > 0


@pytest.mark.slow
def test_replay_interrupts_applying_at_the_recorded_point(tmp_path: Path) -> None:
    """The recording notes where the time limit interrupted applying, so the replay stops at the same point."""

    def tune(options: HostOptions) -> None:
        options.apply_s = 0.007
        options.node = attrs.evolve(options.node, apply_slots_max=64, log_tail_slots=0, turn_s_max=0.01)

    paths = record_runs(tmp_path, 11, tune=tune)
    turns = [turn for path in paths for turn in turns_of(path)]
    assert any(reading >= turn.now_s + 0.01 for turn in turns for reading in turn.readings)
    for path in paths:
        assert replayed(path).difference is None


@pytest.mark.slow
def test_an_event_queued_during_a_driver_iteration_is_recorded_in_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A port may queue an event while the driver calls it, as a log that writes without a thread does."""
    write = SimLogPort.write

    def talkative(port: SimLogPort, ticket: int, asked: LogWrite, *, may_wait: bool) -> bool:
        port._host.put(LogFull(port._host.faults.is_full))
        return write(port, ticket, asked, may_wait=may_wait)

    monkeypatch.setattr(SimLogPort, "write", talkative)
    paths = record_runs(tmp_path, 11)
    assert any(isinstance(entry, Put) for path in paths for turn in turns_of(path) for entry in turn.entries)
    for path in paths:
        assert replayed(path).difference is None


@pytest.mark.slow
def test_the_driver_can_use_every_declared_member_of_the_applier_and_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The real driver never reads ``digest``, and yet the replay supplies it."""
    propose_settings, digests = ApplyQueue._propose_settings, []

    def read_more(applying: ApplyQueue) -> bool:
        digests.append(applying._position.applier.digest)
        assert not hasattr(applying._position.applier, "misuse")
        return propose_settings(applying)

    monkeypatch.setattr(ApplyQueue, "_propose_settings", read_more)
    path = max(record_runs(tmp_path), key=os.path.getsize)
    recorded = set(digests)
    digests.clear()
    assert replayed(path).difference is None
    assert len(set(digests)) > 1
    assert recorded.issuperset(digests)


@pytest.mark.parametrize("is_right", [True, False])
def test_redaction_preserves_checksum_validity(is_right: bool) -> None:
    """Redaction keeps valid checksums valid and invalid ones invalid, so a replay rejects the same messages."""
    contents = Redactor()
    value = encode_value(Batch(1_700_000_000_000, [b"no submission", b"\x92\x01 nor this"]))
    ballot, crc = Ballot(1, NodeId(1)), crc32c.crc32c(value) if is_right else 7
    slot = AcceptedSlot(Slot(1), ballot, crc, value)
    accept = contents.message(Accept(ballot, Slot(1), crc, value, Slot(0)))
    promise = contents.message(Promise(ballot, Slot(0), Slot(0), 0, 1, (slot,)))
    learn = contents.message(Learn(Slot(1), (slot,)))
    piece = contents.message(SnapshotChunk(b"name", Slot(1), 0, crc, True, value))
    assert isinstance(accept, Accept)
    assert isinstance(promise, Promise)
    assert isinstance(learn, Learn)
    assert isinstance(piece, SnapshotChunk)
    for hidden in (accept, promise.accepted[0], learn.slots[0]):
        assert (len(hidden.value), hidden.value != value) == (len(value), True)
        assert (crc32c.crc32c(hidden.value) == hidden.crc) is is_right
    assert piece.data == bytes(len(value))
    assert (crc32c.crc32c(piece.data) == piece.crc) is is_right


@pytest.mark.slow
@pytest.mark.parametrize("is_with_contents", [False, True])
def test_contents_are_recorded_only_if_enabled(tmp_path: Path, is_with_contents: bool) -> None:
    """Commands, reads, replies, secrets and session keys are recorded only if contents are enabled."""
    heard: set[bytes] = set()
    found: set[bytes] = set()

    def look(recorder: SensitiveDataCollector) -> None:
        written = b"".join(map(msgspec.msgpack.encode, read_frames(recorder.path)))
        telling = {one for one in recorder.heard if len(one) > 4}
        heard.update(telling)
        found.update(one for one in telling if one in written)

    for seed in range(SEED, SEED + 10):  # Some seeds send few requests.
        record_runs(tmp_path, seed, is_with_contents=is_with_contents, on_record=look)
        if len(heard) > 30:
            break
    assert len(heard) > 30
    assert found == (heard if is_with_contents else set())


@pytest.mark.slow
def test_replay_reports_changed_code_at_the_first_differing_event(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the replayed code ignores an Accept, the replay reports a difference at that event."""
    path, turn = first_accept(record_runs(tmp_path))
    (event,) = turn.events
    assert isinstance(event, PeerMessages)
    (lying,) = event.messages
    on_accept = Acceptor.on_accept

    def forgetful(self: Acceptor, sender: NodeId, message: Accept) -> None:
        if message != lying:
            on_accept(self, sender, message)

    monkeypatch.setattr(Acceptor, "on_accept", forgetful)
    difference = replayed(path).difference
    assert difference is not None
    assert (difference.turn, difference.first_event, difference.last_event) == (turn.number, *[turn.first_event] * 2)
    assert f"turn {turn.number}, event {turn.first_event} (" in str(difference)
    assert "Accept " in difference.events[0]
    assert "writes" in difference.recorded


@pytest.mark.slow
def test_replay_reports_a_removed_event_in_its_driver_iteration(tmp_path: Path) -> None:
    """If an event is removed from the recording, the replay reports a difference in that driver iteration."""
    path, accepting = first_accept(record_runs(tmp_path))
    rewrite(path, lambda turn: msgspec.structs.replace(turn, events=[]) if turn == accepting else turn)
    difference = replayed(path).difference
    assert difference is not None
    assert difference.turn == accepting.number
    assert "writes" in difference.recorded


@pytest.mark.slow
def test_replay_reports_a_state_difference_even_if_all_calls_match(tmp_path: Path) -> None:
    """The replay reports a different node state after a driver iteration, even if all calls were the same."""
    path = longest(record_runs(tmp_path))

    def elsewhere(turn: Turn) -> Turn:
        return msgspec.structs.replace(turn, summary=turn.summary + " or so") if turn.number == 7 else turn

    rewrite(path, elsewhere)
    difference = replayed(path).difference
    assert difference is not None
    assert (difference.turn, difference.recorded) == (7, f"{difference.here} or so")


@pytest.mark.slow
def test_a_truncated_or_corrupt_recording_replays_up_to_the_damage(tmp_path: Path) -> None:
    """The replay stops without a difference at a truncated frame, as a killed process leaves, or at a corrupt byte."""
    path = longest(record_runs(tmp_path))
    data, turns = path.read_bytes(), replayed(path).turns
    for cut in range(len(data) // 2, len(data), 997):
        path.write_bytes(data[:cut])
        told = replayed(path)
        assert told.difference is None
        assert 0 < told.turns < turns
    path.write_bytes(data[: len(data) // 2] + bytes([data[len(data) // 2] ^ 1]) + data[len(data) // 2 + 1 :])
    assert 0 < replayed(path).turns < turns


def test_a_missing_or_invalid_recording_is_refused(tmp_path: Path) -> None:
    """The replay rejects a missing file, another file type, another version and a recording without its first frame."""
    path = tmp_path / "some.record"
    for data in (b"", b"SQLite format 3", b"replog record 0\n", MAGIC, MAGIC + b"\0\0"):
        path.write_bytes(data)
        with pytest.raises(ConfigError, match=r"some\.record"):
            replayed(path)
    with pytest.raises(ConfigError, match=r"missing\.record can't be read"):
        replayed(tmp_path / "missing.record")


@pytest.mark.slow
def test_a_recording_at_its_size_limit_drops_the_middle(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """At its size limit, a recording drops the middle.

    The beginning is replayed, and the newest driver iterations are only printed.
    """
    monkeypatch.setattr(recording, "RECORD_BYTES_MIN", 0)
    whole = longest(record_runs(tmp_path))
    (tmp_path / "small").mkdir()
    small = tmp_path / "small" / whole.name
    record_runs(small.parent, bytes_max=16_384)
    assert sum(path.stat().st_size for path in small.parent.glob(f"{small.name}*")) <= 16_384
    story: list[str] = []
    told = replay_record(small, story.append)
    assert told.difference is None
    assert small.with_name(small.name + ".older").exists()
    assert told.turns > 0 < told.turns_told < replayed(whole).turns - told.turns
    last = list(turns_of(whole))[-1].number
    assert [line for line in story if line.startswith(f"told only: turn {last} ")]
    assert not [line for line in story if line.startswith(f"told only: turn {told.turns} ")]


@pytest.mark.slow
def test_a_restart_keeps_only_the_previous_runs_recording(tmp_path: Path) -> None:
    """A restart keeps the previous run's recording as ``.before``, and replaces any older one."""
    path = longest(record_runs(tmp_path))
    data = path.read_bytes()
    path.with_name(path.name + ".newest").write_bytes(MAGIC)
    record_runs(tmp_path)
    assert path.with_name(path.name + ".before").read_bytes() == data
    assert path.with_name(path.name + ".before.newest").read_bytes() == MAGIC
    record_runs(tmp_path)
    assert not path.with_name(path.name + ".before.newest").exists()


@pytest.mark.slow
def test_a_node_continues_after_a_failed_recording_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After a failed write the node continues, and the part that was already recorded can be replayed."""
    write, left = os.write, [40]

    def fill(descriptor: int, data: bytes) -> int:
        left[0] -= 1
        return write(descriptor, data) if left[0] > 0 else write(descriptor, data[:7])

    monkeypatch.setattr("replog.node.recording.recorder.os.write", fill)
    path = record_runs(tmp_path)[0]
    told = replayed(path)
    assert told.difference is None
    assert 0 < told.turns < 40


@pytest.mark.slow
def test_the_replay_command_exits_with_0_if_identical_and_1_if_different(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The command exits with 0 for an identical replay and 1 for a difference, in text and in JSON mode."""
    path = longest(record_runs(tmp_path))
    words = ["sim", "--replay-record", str(path)]
    assert run(build_app(words), words) == 0
    lines = capsys.readouterr().out.splitlines()
    assert any(line.startswith("  event 1: ") for line in lines)
    assert lines[-1].startswith("SAME: n")
    rewrite(path, lambda turn: msgspec.structs.replace(turn, summary="") if turn.number == 3 else turn)
    assert run(build_app(words), words) == 1
    assert "DIFFERS: n" in capsys.readouterr().out
    words.append("--json")
    assert run(build_app(words), words) == 1
    assert json.loads(capsys.readouterr().out)["difference"]["turn"] == 3


@pytest.mark.parametrize(("release", "first_line"), [("0.2.0.dev0", b"replog record 3\n"), ("0.9.1", MAGIC)])
def test_a_recording_of_another_release_is_refused_by_name(tmp_path: Path, release: str, first_line: bytes) -> None:
    (path := tmp_path / "other.record").write_bytes(first_line + encode_frame(["Beginning", release, "other fields"]))
    with pytest.raises(ConfigError, match=f"recorded by replog {release}, and this is {RELEASE}"):
        replayed(path)


WITHOUT_APPLICATION_DATA = {
    "activation_problem", "slowest_methods", "take_method_counts",
    "counts", "digest", "genesis", "local_versions", "membership", "process", "refutation", "restored",
    "settings_to_propose",
}  # fmt: skip
"""The members whose bytes and strings are digests, ids, names or settings."""


def test_every_result_of_the_applier_that_holds_bytes_or_text_is_redacted_or_known_to_be_safe() -> None:
    redacted = {getattr(rule.member, "fget", rule.member).__name__ for rule in applier_redactions(Mock())}
    kinds = member_types(ApplierPort) | member_types(ChangeFeedPort) | member_types(CountersPort)
    del kinds["feed"]
    opaque = {name for name, kind in kinds.items() if re.search("BytesType|StrType|AnyType", repr(type_info(kind)))}
    assert opaque - redacted == WITHOUT_APPLICATION_DATA
