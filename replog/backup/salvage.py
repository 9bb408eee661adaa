"""Looks at the data directories that are left of a cluster whose quorum is lost, and says what can be had back of it.

The state of one of them and the logs of all are enough: the state holds what was chosen up to a slot, the logs what
follows. Whatever a directory lacks, another one may have; where no state leads to the logs, a backup may. It only
reads; nobody may use the directories meanwhile.

Never: change a directory that may be all that is left.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack
from itertools import combinations
from operator import itemgetter
from pathlib import Path

import attrs

from replog.errors import Damaged, Refused, StorageError
from replog.paxos.ballot import BEFORE_LOG, Slot, node_name
from replog.paxos.disaster_recovery import Judgement, SurvivingLog, has_quorum, judge
from replog.paxos.membership import Membership, newest
from replog.paxos.messages import AcceptedSlot
from replog.paxos.values import NO_OP, STAMPS_SLOTS, decode_membership, stamp_of
from replog.storage.datadir.genesis import noted_genesis
from replog.storage.datadir.layout import LOG_FOLDER, STATE_FOLDER, holder_of, read_identity, refuse_unformatted
from replog.storage.datadir.migration import refuse_first_release
from replog.storage.log.interface import Identity
from replog.storage.log.read_only import PinnedLog, open_pinned_log
from replog.storage.state.backup_file import BackupFile
from replog.storage.state.interface import MEMBERSHIP_KEY
from replog.storage.state.read_only import read_genesis, read_members, verify_state

Tell = Callable[[str], None]
"""Hears in words what is being done."""


@attrs.frozen(kw_only=True)
class Remnant:
    """One directory.

    Parameters
    ----------
    problem: why its node could not vote, or what is damaged; empty: nothing.
    state_through: the slot at which its state stands; None: it has none that is whole.
    genesis: with which batch its cluster began; empty where nothing there says so.
    mark: changes whenever anything is written to the directory's log or state.
    """

    path: Path
    identity: Identity
    membership: Membership
    remains: SurvivingLog
    state_through: Slot | None
    problem: str
    genesis: bytes
    mark: str


@attrs.frozen(kw_only=True)
class Survey:
    """What is left, together.

    Parameters
    ----------
    membership: the newest that anybody knows chosen.
    base: whose state is the newest whole one; None: the log reaches back to its first slot.
    backup: what it begins with instead, since it has more than that state surely leads to.
    through: the last slot that can be had back: that of ``judgement``, or one before a chosen slot that is in no log.
    lost_through: the last such slot, or ``through``: a state that stands there leads to all that follows.
    """

    remnants: tuple[Remnant, ...]
    membership: Membership
    judgement: Judgement
    base: Remnant | None
    through: Slot
    lost_through: Slot
    backup: BackupFile | None

    @property
    def base_through(self) -> Slot:
        """Where the state stands from which it begins."""
        if self.backup is not None:
            return self.backup.facts.slot
        return BEFORE_LOG if self.base is None else self.base.state_through or BEFORE_LOG


def survey(paths: Sequence[Path], tell: Tell, backup: BackupFile | None = None) -> Survey:
    """Look at what is left of a cluster.

    Parameters
    ----------
    paths: data directories whose nodes are stopped, or copies of them; learners' and removed nodes' help as well.
    tell: told which one is being read.
    backup: of this cluster; used if it has more than what is left surely leads to.

    Raises
    ------
    Refused: they are of different clusters, if only of one name, or one is in use, or is no data directory; or they are
        a quorum, and have all that was chosen.
    StorageError: none of the logs can be read.
    """
    remnants = tuple(_look(path, tell) for path in paths)
    clusters = {remnant.identity.cluster for remnant in remnants}
    if len(clusters) > 1:
        raise Refused(f"these directories are of {len(clusters)} clusters: {', '.join(map(bytes.hex, clusters))}.")
    if len({remnant.identity.node for remnant in remnants}) < len(remnants):
        raise Refused("two of these directories are one node's: leave out the older copy.")
    with _Logs(remnants) as logs:
        logs.check_agreement()
        found = logs.reached(_judged(remnants))
        saved_through = BEFORE_LOG if backup is None else backup.facts.slot
        if found.through >= max(found.judgement.chosen_through, saved_through):
            _refuse_quorum(found)  # else their votes are of no use: nobody has what leads to them
        if saved_through > min(found.judgement.chosen_through, found.through):
            found = logs.reached(_judged(remnants, backup))
    return found


def _judged(remnants: tuple[Remnant, ...], backup: BackupFile | None = None) -> Survey:
    """Of directories that are of one log, and a backup that has more than they lead to."""
    membership = max((remnant.membership for remnant in remnants), key=lambda one: one.version)
    saved_through = BEFORE_LOG
    if backup is not None:
        membership = newest(membership, decode_membership(backup.records().get(MEMBERSHIP_KEY, b"")))
        saved_through = backup.facts.slot
    judgement = judge(membership, [remnant.remains for remnant in remnants], saved_through=saved_through)
    base = max((one for one in remnants if one.state_through), key=lambda one: one.state_through or 0, default=None)
    through = judgement.through
    return Survey(
        remnants=remnants,
        membership=membership,
        judgement=judgement,
        base=base,
        backup=backup,
        through=through,
        lost_through=through,
    )


def _refuse_quorum(found: Survey) -> None:
    """Raises ``Refused`` if they are one."""
    remains = [remnant.remains for remnant in found.remnants]
    if has_quorum(found.judgement.memberships, remains):
        raise Refused(
            f"{', '.join(node_name(one.node) for one in remains)} are a quorum of {len(found.membership.voters)} "
            "voters: nothing is lost. Start these nodes; they go on by themselves."
        )


def _look(path: Path, tell: Tell) -> Remnant:
    tell(f"reading {path}")
    refuse_unformatted(path)
    if holder := holder_of(path):
        raise Refused(f"{path} is used by process {holder}: stop that node first.")
    refuse_first_release(path)
    problems: list[str] = []
    with open_pinned_log(path / LOG_FOLDER) as log:
        identity = read_identity(path) or log.identity()
        scan = log.scan()
        distrust = _distrust(log) or scan.distrust()
        membership = newest(_membership(log, identity), read_members(path / STATE_FOLDER))
        chosen_through, last = log.chosen_through, log.last_slot() or BEFORE_LOG
        records = [record for _, record in log.slots(chosen_through + 1, last + 1)]
        accepted = tuple(record for record in records if isinstance(record, AcceptedSlot))
        compacted_through = log.position().compacted_through
        told = repr((log.position(), len(log.journal.groups), chosen_through, accepted))
        genesis = log.genesis() or read_genesis(path / STATE_FOLDER) or noted_genesis(path)
    state_through, installed_through, state_mark, problem = _state(path)
    problems += filter(None, [distrust, problem])
    return Remnant(
        path=path,
        identity=identity,
        membership=membership,
        remains=SurvivingLog(
            node=identity.node,
            is_trusted=not distrust,
            chosen_through=max(chosen_through, state_through or BEFORE_LOG),
            accepted=accepted,
            compacted_through=compacted_through,
            installed_through=installed_through,
        ),
        state_through=state_through,
        problem="; ".join(problems),
        genesis=genesis,
        mark=hashlib.sha256((told + state_mark).encode()).hexdigest(),
    )


def _distrust(log: PinnedLog) -> str:
    try:
        return log.promise().distrust or log.journal.damage or log.journal.refusal
    except Damaged as error:
        return str(error)


def _membership(log: PinnedLog, identity: Identity) -> Membership:
    try:
        return log.membership()
    except Damaged:
        return identity.membership


def _state(path: Path) -> tuple[Slot | None, Slot, str, str]:
    """Where it stands if it is whole, and did when it came from another node; what tells it from a later one, and what
    is wrong with it."""
    try:
        report, damaged = verify_state(path / STATE_FOLDER)
    except StorageError as error:
        return None, BEFORE_LOG, "", str(error) if (path / STATE_FOLDER).exists() else ""
    mark = repr((report.applied_through, report.page_count, report.free_bytes))
    installed_through = report.installed_through
    if report.is_bare:
        return None, installed_through, mark, "it is a witness's, which keeps no state"
    if damaged:
        return None, installed_through, mark, damaged[0]
    return report.applied_through, installed_through, mark, ""


class _Logs:
    """The logs of a survey, open as long as the block lasts."""

    def __init__(self, remnants: Sequence[Remnant]) -> None:
        self._remnants = remnants
        self._stack = ExitStack()
        self._logs: list[PinnedLog] = []

    def __enter__(self) -> _Logs:
        for remnant in self._remnants:
            self._logs.append(self._stack.enter_context(open_pinned_log(remnant.path / LOG_FOLDER)))
        return self

    def __exit__(self, *_error: object) -> None:
        self._stack.close()

    def check_agreement(self) -> None:
        """A cluster that was begun anew under the same name has the same id, and another log. Raises ``Refused``."""
        begun = {remnant.genesis: remnant.path for remnant in self._remnants if remnant.genesis}
        _refuse_two(begun.values(), "did not begin with the same command")
        for last in {log.chosen_through for log in self._logs}:
            for slot in range(last, max(0, last - STAMPS_SLOTS), -1):
                known = self._chosen_at(slot, last)
                _refuse_two(known.values(), f"differ in slot {slot:,}, which each knows chosen")
                if any(map(stamp_of, known)):
                    break  # what fills a gap is the same in every log
        self._check_log_time()

    def _chosen_at(self, slot: int, last: Slot) -> dict[bytes, Path]:
        """What those who know ``last`` chosen have there."""
        return {
            record.value: remnant.path
            for remnant, log in zip(self._remnants, self._logs, strict=True)
            if last <= log.chosen_through
            for _, record in log.slots(slot, slot + 1)
            if isinstance(record, AcceptedSlot)
        }

    def _check_log_time(self) -> None:
        """It never falls along a log (P11). That is asked only where nothing says that both began with one command."""
        ends = [(one, log.chosen_through, *_log_time(log)) for one, log in zip(self._remnants, self._logs, strict=True)]
        for (short, _, short_ms, _), (long, _, long_ms, is_sure) in combinations(sorted(ends, key=itemgetter(1)), 2):
            if is_sure and long_ms < short_ms and not (long.genesis and long.genesis == short.genesis):
                _refuse_two([short.path, long.path], "have fewer slots of a later time and more of an earlier one")

    def reached(self, found: Survey) -> Survey:
        """How far the logs lead on from the state, and behind which slot they have all."""
        through = found.base_through
        for slot, _ in self.values(found):
            through = slot
        lost_through = max(through, found.judgement.chosen_through)
        while lost_through > through and self._chosen(lost_through) is not None:
            lost_through = Slot(lost_through - 1)
        return attrs.evolve(found, through=through, lost_through=lost_through)

    def values(self, found: Survey) -> Iterator[tuple[Slot, bytes]]:
        """What follows on the state, as far as it can be had back."""
        for slot in range(found.base_through + 1, found.judgement.chosen_through + 1):
            value = self._chosen(Slot(slot))
            if value is None:
                return
            yield Slot(slot), value
        for slot, record in enumerate(found.judgement.open_slots, found.judgement.chosen_through + 1):
            yield Slot(slot), NO_OP if record is None else record.value

    def _chosen(self, slot: Slot) -> bytes | None:
        """By a log that knows it chosen itself (P6)."""
        for log in self._logs:
            if slot <= log.chosen_through:
                for _, record in log.slots(slot, slot + 1):
                    if isinstance(record, AcceptedSlot):
                        return record.value
        return None


def _log_time(log: PinnedLog) -> tuple[int, bool]:
    """The newest stamp at the end of a log, and whether none before it can be newer.

    Values without one may stand there in any number, a barrier for each change of leader, and stamps that an older
    ballot left; a slot that is gone or damaged may have had the newest.
    """
    stamps: list[int] = []
    below = log.chosen_through + 1
    while below > 1 and len(stamps) < STAMPS_SLOTS:
        first = max(1, below - STAMPS_SLOTS)
        values = [record.value for _, record in log.slots(first, below) if isinstance(record, AcceptedSlot)]
        stamps += filter(None, map(stamp_of, values))
        if len(values) < below - first:
            return max(stamps, default=0), False
        below = first
    return max(stamps, default=0), True


def values_left(found: Survey) -> Iterator[tuple[Slot, bytes]]:
    """The slots that follow on the state of ``found.base``, up to ``found.through``. Raises ``StorageError``."""
    with _Logs(found.remnants) as logs:
        yield from logs.values(found)


def _refuse_two(paths: Collection[Path], how: str) -> None:
    """Raises ``Refused`` if there is more than one."""
    if len(paths) > 1:
        raise Refused(
            f"{' and '.join(map(str, paths))} {how}. They are of two clusters with the same name, one begun anew, or "
            "one of them was set back to an older copy and forgot what it had acknowledged: leave out the one that is "
            "not to count."
        )
