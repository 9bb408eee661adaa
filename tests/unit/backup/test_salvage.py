"""A recovery survey combines directories only if they belong to the same log."""

from pathlib import Path

import pytest
from crc32c import crc32c

from replog.errors import Refused
from replog.operations.backup.disaster_recovery import make_plan
from replog.operations.backup.surviving_data_scan import survey
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.values import NO_OP, STAMPS_SLOTS, Batch, encode_value
from replog.storage.datadir.cluster_fingerprint_file import note_genesis
from replog.storage.state.interface import MEMBERSHIP_KEY

from .sample_backups import SECOND_MS, sample_history
from .test_install import BALLOT, log_of, logged

FIVE = Membership(version=1, voters=tuple(map(NodeId, range(1, 6))))
PAIR = Membership(version=1, voters=(NodeId(1), NodeId(2)))
TRIO = Membership(version=2, voters=(NodeId(1), NodeId(2), NodeId(3)))


@pytest.mark.slow
def test_logs_of_two_clusters_with_the_same_name_are_told_apart(quick_path: Path) -> None:
    """The survey refuses logs of two clusters with the same id. Recovery would mix the commands of both."""
    short, long = (
        logged(quick_path / f"n{node}", membership=FIVE, node=NodeId(node), commands=commands)
        for node, commands in ((1, 3), (2, 9))
    )
    anew = logged(quick_path / "n3", membership=FIVE, later_ms=SECOND_MS)
    assert survey([short, long], lambda _text: None).through == 10
    for other in (short, long):
        with pytest.raises(Refused, match="two clusters with the same name"):
            survey([other, anew], lambda _text: None)


@pytest.mark.slow
def test_directories_of_two_clusters_are_not_reported_as_a_quorum(quick_path: Path) -> None:
    """Directories of two clusters are not reported as a quorum. The advice to start them would mix the clusters."""
    three = Membership(version=1, voters=tuple(map(NodeId, range(1, 4))))
    both = [
        logged(quick_path / f"n{node}", membership=three, node=NodeId(node), commands=commands, later_ms=later_ms)
        for node, commands, later_ms in ((1, 9, 0), (2, 3, SECOND_MS))
    ]
    with pytest.raises(Refused, match="two clusters with the same name"):
        survey(both, lambda _text: None)


@pytest.mark.slow
def test_logs_are_compared_by_the_slot_before_a_no_op(quick_path: Path) -> None:
    """A no-op is the same in every log, so the survey compares the slot before it. Both logs are compacted."""
    both = []
    for node, later_ms in ((1, 0), (2, SECOND_MS)):
        both.append(logged(quick_path / f"n{node}", membership=FIVE, node=NodeId(node), later_ms=later_ms))
        with log_of(both[-1]) as log:
            log.write([LogWrite(None, (AcceptedSlot(Slot(11), BALLOT, crc32c(NO_OP), NO_OP),), Slot(11))])
            log.install_floor(Slot(5), FIVE)
    with pytest.raises(Refused, match="different committed values in slot 10"):
        survey(both, lambda _text: None)


@pytest.mark.slow
def test_log_time_distinguishes_clusters_with_no_common_slot(quick_path: Path) -> None:
    """Log time never decreases, so a lower slot with a later time belongs to another cluster."""
    long = logged(quick_path / "n1", membership=FIVE, node=NodeId(1), commands=299)
    with log_of(long) as log:
        log.install_floor(Slot(20), FIVE)
    short = logged(quick_path / "n2", membership=FIVE, node=NodeId(2), later_ms=3_600 * SECOND_MS)
    with pytest.raises(Refused, match="disagree on log time"):
        survey([long, short], lambda _text: None)


@pytest.mark.slow
def test_the_genesis_in_a_state_distinguishes_two_clusters(quick_path: Path) -> None:
    """The genesis in a state tells two clusters apart when their logs share no slot and have plausible times."""
    both = []
    for node, commands, later_ms in ((1, 3, 0), (2, 30, 3_600 * SECOND_MS)):
        both.append(
            logged(quick_path / f"n{node}", membership=FIVE, node=NodeId(node), commands=commands, later_ms=later_ms)
        )
    life = sample_history(both[1] / "state", commands=30, began_later_ms=3_600 * SECOND_MS)
    life.flush()
    life.store.close()
    with log_of(both[1]) as log:
        log.install_floor(Slot(20), FIVE)
    with pytest.raises(Refused, match="begin with different commands"):
        survey(both, lambda _text: None)


@pytest.mark.slow
def test_genesis_files_distinguish_clusters_with_compacted_logs(quick_path: Path) -> None:
    """The genesis files tell two clusters apart when both logs are compacted and have plausible times."""
    both = [
        logged(quick_path / f"n{node}", membership=FIVE, node=NodeId(node), commands=commands, later_ms=later_ms)
        for node, commands, later_ms in ((1, 3, 0), (2, 30, 3_600 * SECOND_MS))
    ]
    for path, genesis in zip(both, (b"one", b"another"), strict=True):
        with log_of(path) as log:
            log.install_floor(Slot(2 if genesis == b"one" else 20), FIVE)
        note_genesis(path, genesis)
    with pytest.raises(Refused, match="begin with different commands"):
        survey(both, lambda _text: None)


def fill(path: Path, *values: bytes) -> None:
    """Append these values as chosen slots after slot 10."""
    records = tuple(AcceptedSlot(Slot(slot), BALLOT, crc32c(value), value) for slot, value in enumerate(values, 11))
    with log_of(path) as log:
        log.write([LogWrite(None, records, records[-1].slot)])


@pytest.mark.slow
@pytest.mark.parametrize("left_ms", [0, 1], ids=["barriers", "barriers and what an older ballot left"])
@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_log_ending_in_untimed_slots_is_not_taken_for_another_cluster(
    quick_path: Path, left_ms: int, is_compacted: bool
) -> None:
    """A log that ends in many slots without a timestamp is not mistaken for another cluster's.

    Each leader change leaves such a slot. An operator who then left out one of the directories could lose commands.
    """
    short, long = (logged(quick_path / f"n{node}", membership=FIVE, node=NodeId(node)) for node in (1, 2))
    fill(long, encode_value(Batch(left_ms, [])), *[encode_value(FIVE)] * (STAMPS_SLOTS - 1))
    if is_compacted:
        for path in (short, long):
            with log_of(path) as log:
                log.install_floor(Slot(5), FIVE)
    assert survey([short, long], lambda _text: None).judgement.chosen_through == 10 + STAMPS_SLOTS


@pytest.mark.slow
def test_a_log_without_its_first_slot_is_not_taken_for_another_cluster(quick_path: Path) -> None:
    """If a log lacks slot 1, the survey does not take its second slot for the genesis."""
    whole = logged(quick_path / "n1", membership=FIVE, node=NodeId(1))
    lacking = logged(quick_path / "n2", membership=FIVE, node=NodeId(2), first=2)
    assert survey([whole, lacking], lambda _text: None).through == 10


@pytest.mark.slow
def test_the_plan_reports_a_possibly_chosen_membership_change(quick_path: Path) -> None:
    """The plan reports a membership change that was accepted and may have been chosen.

    n1 accepted n3 as a voter and cannot know whether n2 and n3 continued without it, so the plan is incomplete.
    """
    directory = logged(quick_path / "n1", membership=PAIR, node=NodeId(1))
    change = encode_value(TRIO)
    with log_of(directory) as log:
        log.write([LogWrite(None, (AcceptedSlot(Slot(11), BALLOT, crc32c(change), change),), None)])
    plan = make_plan([directory])
    assert (plan.is_complete, plan.through, plan.voters, plan.lost) == (False, 11, ["n1", "n2", "n3"], ["n2", "n3"])
    assert "changed to version 2" in plan.says[1]


def test_the_states_membership_is_used_if_newer_than_the_logs(quick_path: Path) -> None:
    """The survey uses the state's membership if it is newer than the log's.

    That is the case until the next start after a state came from a backup or a peer.
    """
    directory = logged(quick_path / "n1", membership=PAIR, node=NodeId(1))
    life = sample_history(directory / "state", commands=30)
    life.store.put_record(MEMBERSHIP_KEY, encode_value(TRIO))
    life.flush()
    life.store.close()
    assert survey([directory], lambda _text: None).membership == TRIO


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "through"), [(None, 0), (4, 4), (10, None)], ids=["no state", "a state below the logs", "a whole state"]
)
def test_a_quorum_without_a_usable_state_needs_recovery(
    quick_path: Path, state: int | None, through: int | None
) -> None:
    """A surviving quorum needs recovery if no state reaches the start of its logs. It would otherwise wait forever."""
    both = [logged(quick_path / f"n{node}", membership=PAIR, node=NodeId(node)) for node in (1, 2)]
    for path in both:
        with log_of(path) as log:
            log.install_floor(Slot(6), PAIR)
    if state is not None:
        life = sample_history(both[0] / "state", commands=state - 1)
        life.flush()
        life.store.close()
    if through is None:
        with pytest.raises(Refused, match=r"are a quorum of 2 voters.* nothing is lost.* snapshots, do not start"):
            make_plan(both)
        return
    plan = make_plan(both)
    assert (plan.is_complete, plan.through, plan.lost) == (False, through, [])
    assert f"Slots {through + 1} to 6 were committed" in plan.says[-2]
    assert "newest backup" in plan.says[-2]
    assert "Slots 7 to 10 survive and can be replayed on a backup of slot 6 or later" in plan.says[-1]
