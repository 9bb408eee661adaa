"""What a cluster's nodes said about themselves, judged: is it healthy, what still works, what to do next.

Pure: a list of ``MemberReport`` in, one ``ClusterReport`` out. It never says "healthy" while a voter or a link between
two nodes is missing: such a cluster may be one failure away from standing still. What may fail is computed over who
hears whom (``reachability``).

Whether replicas that stand at the same slot have the same state, and which of them is the odd one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

import attrs

from replog.paxos.replication.log_time import SLEW
from replog.wire.link_progress import HANGS
from replog.wire.status import RestoredFrom, format_span

from .member_report import UNNAMED as UNNAMED
from .member_report import MemberReport as MemberReport
from .quorum_analysis import Gap, QuorumAnalysis, hearers, prospects_of
from .quorum_analysis import own_cluster as own_cluster


def differences(standing: Iterable[tuple[str, int, str]]) -> list[str]:
    """A sentence for each slot at which replicas differ.

    Parameters
    ----------
    standing: node, slot and digest of each.
    """
    found: dict[int, dict[str, list[str]]] = {}
    for node, slot, digest in standing:
        found.setdefault(slot, {}).setdefault(digest, []).append(node)
    return [_difference(slot, list(nodes.values())) for slot, nodes in sorted(found.items()) if len(nodes) > 1]


def agreeing(standing: Sequence[tuple[str, int, str]]) -> tuple[int, int]:
    """How many replicas are seen to have one state, and how many may have.

    Who stands at another slot than the others can't be compared with them, and may have the state of any.
    """
    at_slots: dict[int, Counter[str]] = {}
    for _node, slot, digest in standing:
        at_slots.setdefault(slot, Counter())[digest] += 1
    most = {slot: max(digests.values()) for slot, digests in at_slots.items()}
    may = (count + len(standing) - at_slots[slot].total() for slot, count in most.items())
    return max(most.values(), default=0), min(may, default=0)


def _difference(slot: int, groups: list[list[str]]) -> str:
    *others, most = sorted(groups, key=len)
    if len(most) == len(others[-1]):
        return f"{' and '.join(sorted(group[0] for group in groups))} have different states at slot {slot:,}"
    odd = sorted(node for group in others for node in group)
    verb = "has" if len(odd) == 1 else "have"
    return f"{' and '.join(odd)} {verb} another state than {' and '.join(sorted(most))} at slot {slot:,}"


Verdict = Literal["healthy", "degraded", "contradicted", "no_quorum", "hidden", "refused"]

LAG_SLOTS_MAX = 10_000
"""A node this far behind the leader is named in the verdict: catching up, or too slow for the load."""


@attrs.frozen(kw_only=True)
class MembersReport:
    """Who belongs, as the newest log says it that was heard of.

    Parameters
    ----------
    version: counts changes, from 1; 0: nobody said it.
    next_node: the lowest name that no member ever had.
    removed: names that belonged once.
    may_wipe_removed: those may be stopped and wiped (M9).
    """

    version: int = 0
    voters: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    next_node: str = ""
    removed: tuple[str, ...] = ()
    may_wipe_removed: bool = False


@attrs.frozen(kw_only=True)
class SavedReport:
    """What of a cluster is kept outside it, as far as any node was told, and what it was restored from itself.

    Parameters
    ----------
    backup_time_ms, archived_through, restored_from: as ``NodeStatus`` has them.
    """

    backup_time_ms: int = 0
    archived_through: int = 0
    restored_from: RestoredFrom | None = None


@attrs.frozen(kw_only=True)
class ClusterReport:
    """The verdict with its reasons; field names are those of ``replog status --json``.

    Parameters
    ----------
    summary: the verdict as a sentence: what is missing and what still works.
    can_write: a leader is there that applies what is chosen, and a quorum follows it, as far as it is seen from here.
    failures_survived: how many voters may fail, whichever, before writes stop; -1: they stand still.
    gaps: pairs of nodes that are up and do not hear each other.
    next_steps: what a person should do; empty when nothing.
    membership: who belongs.
    saved: what is kept of it elsewhere.
    """

    cluster_id: str
    verdict: Verdict
    summary: str
    can_write: bool
    failures_survived: int
    leader: str | None
    members: tuple[MemberReport, ...]
    gaps: tuple[Gap, ...]
    next_steps: tuple[str, ...]
    membership: MembersReport = MembersReport()
    saved: SavedReport = SavedReport()


def judge(
    members: Sequence[MemberReport],
    *,
    voter_count: int,
    cluster_id: str = "",
    membership: MembersReport = MembersReport(),
) -> ClusterReport:
    """Judge a cluster by what its nodes said.

    Parameters
    ----------
    members: every known member, up or not, once each.
    voter_count: voters of the newest membership that any node reported, or the number of endpoints asked.
    cluster_id: which cluster is meant; empty: the one that most of them belong to.
    membership: who belongs.
    """
    standing = prospects_of(members, voter_count, cluster_id or own_cluster([member.cluster_id for member in members]))
    doubts, troubles = [*_doubts(standing.members), *_rival_histories(standing)], _troubles(standing)
    return ClusterReport(
        cluster_id=next((member.cluster_id for member in standing.members if member.cluster_id), ""),
        verdict=_verdict(standing, doubts, troubles),
        summary=_summary(standing, doubts, troubles),
        can_write=standing.can_write,
        failures_survived=standing.spare,
        leader=standing.leader.node if standing.leader else None,
        members=tuple(members),
        gaps=tuple(standing.reach.gaps),
        next_steps=tuple(_reformatted_steps(standing) or _next_steps(standing)),
        membership=membership,
    )


def _doubts(members: Sequence[MemberReport]) -> list[str]:
    """Nodes whose states differ while no majority holds one of them: nobody can say whose answers are right."""
    torn = [member.node for member in members if member.is_contradicted]
    return [f"{' and '.join(torn)} can't say whose state is right: no answer can be trusted"] if torn else []


def _rival_histories(standing: QuorumAnalysis) -> list[str]:
    return [
        f"{member.node} holds another history and knows {' and '.join(member.disowned)} by other directories"
        for member in standing.rivals
    ]


def _reformatted_steps(standing: QuorumAnalysis) -> list[str]:
    """Return the advice for a cluster that lost its quorum to reformatting. It replaces all other advice."""
    section = 'see "a majority was formatted again" in docs/OPERATING.md'
    if rivals := " and ".join(member.node for member in standing.rivals):
        return [
            f"stop the clients and keep every data directory: {rivals} may hold the only copy of acknowledged "
            f"commands. Compare the directories with `replog inspect DIR`; {section}."
        ]
    if not standing.reformatted or standing.total - len(standing.reformatted) >= standing.quorum:
        return []
    lost = " and ".join(standing.reformatted)
    others = [member for member in standing.members if not member.is_reformatted]
    longest = max(others, key=lambda member: member.chosen_through or 0, default=None)
    keep = "keep every other data directory and every backup"
    if longest is not None and longest.chosen_through:
        keep = f"keep the data directory of {longest.node}, which has the longest history"
    return [
        f"{keep}. The directories of {lost} were formatted anew and lack the cluster's data.",
        f"if the original volumes of {lost} still exist, start those nodes on them. Otherwise stop all nodes and run "
        f"`replog recover survey DIR...` on the directories that were not formatted; {section}.",
    ]


def _verdict(standing: QuorumAnalysis, doubts: list[str], troubles: list[str]) -> Verdict:
    if standing.spare < 0:
        if not standing.is_hidden:
            return "no_quorum"
        return "refused" if standing.refusing else "hidden"
    if doubts:
        return "contradicted"
    is_whole = standing.can_write and standing.up == standing.total
    return "healthy" if is_whole and not troubles else "degraded"


def _summary(standing: QuorumAnalysis, doubts: list[str], troubles: list[str]) -> str:
    if standing.is_hidden:
        whole = f"{standing.hidden} of {standing.total} {_plural(standing.total, 'voter')} can't be asked from here"
        return f"{whole}, {_word(standing) or 'so nobody can say whether writes work'}"
    is_whole = not any(map(standing.is_heard, standing.members))
    voters = f"{standing.up} of {standing.total} {_plural(standing.total, 'voter')} {'up' if is_whole else 'reached'}"
    if standing.spare < 0:
        roles = {member.role for member in standing.members if member.up}
        stale = ", stale reads still answer" * bool(roles - {"witness"})
        stopped = f"writes and linearizable reads stop{stale}" if roles else "nothing answers"
        needed = f"{standing.quorum} needed"
        if standing.up >= standing.quorum:
            needed = f"none of which hears {'another' if standing.quorum == 2 else f'{standing.quorum - 1} others'}"
        cut = [what for what, _ in _lost_links(standing)]
        late = [
            why for member in standing.members if member.is_left_behind and (why := _why_late(member, standing.members))
        ]
        waiting = [f"{member.node} waits for its disk" for member in standing.members if _is_stalled(member)]
        return ", ".join([f"{voters}, {needed}: {stopped}", *waiting, *doubts, *late, *cut, *_strangers(standing)])
    parts = [voters, _what_works(standing), _what_is_left(standing) if is_whole and standing.can_write else ""]
    return ", ".join([*(part for part in parts if part), *doubts, *troubles])


def _word(standing: QuorumAnalysis) -> str:
    """Who leads as members say, where no quorum is seen that follows it."""
    leader, says = standing.word
    whose = " and ".join("its own" if node == leader else f"{node}'s" for node in says)
    return f"{leader} leads, by {whose} word" if leader else ""


def _what_works(standing: QuorumAnalysis) -> str:
    leader = standing.leader
    if leader is None:
        word = _word(standing)
        return f"{word}, and can't be reached from here" if word else "electing a leader, writes wait"
    if standing.followers < standing.quorum:
        return f"{leader.node} leads, but {standing.followers} of {standing.quorum} needed follow it: writes wait"
    if leader.is_storage_full:
        return f"{leader.node} leads, its {_what_is_full(leader)}: writes refused, reads OK"
    if leader.is_stuck:
        return f"{leader.node} leads, and applies nothing: writes wait"
    return f"{leader.node} leads, writes OK"


def _what_is_left(standing: QuorumAnalysis) -> str:
    if standing.total == 1:
        return "a lone voter survives no failure"
    if standing.spare == 0:
        return "one more failure stops writes"
    return f"survives {standing.spare} {_plural(standing.spare, 'failure')}"


def _is_stalled(member: MemberReport) -> bool:
    return member.up and member.is_voter and member.is_disk_stalled


def _what_is_full(member: MemberReport) -> str:
    if member.is_address_space_full:
        return "address space is used up"
    return "log has reached `[log] bytes_max`" if member.is_quota_full else "disk is full"


def _troubles(standing: QuorumAnalysis) -> list[str]:
    """What keeps a cluster whose voters are all up from being healthy."""
    members = standing.members
    up = [member for member in members if member.up]
    silent = [f"{member.node} does not vote" for member in up if member.is_voter and not member.is_voting]
    late = [why for member in up if (why := _why_late(member, members))]
    full = [
        f"{member.node}'s {_what_is_full(member)}"
        for member in up
        if member.is_storage_full and member.role != "leader"
    ]
    learners = [
        f"learner {member.node} {'refuses' if member.is_refusing else 'down'}"
        for member in members
        if not member.up and _is_learner(member) and not standing.is_heard(member)
    ]
    clocks = [f"{member.node}: {member.problem}" for member in up if not member.is_clock_right]
    lost = [*(what for what, _ in _lost_links(standing)), *_astray(standing)]
    nobodies = [f"{address} is no member's address" for address in _nobodies(members) if not _away(members)]
    others = [*_divergences(up), *clocks, *_strangers(standing), *nobodies]
    return [*silent, *lost, *late, *full, *learners, *others]


def _why_late(member: MemberReport, members: Sequence[MemberReport]) -> str:
    """A newcomer is far behind until it has the state: that is no trouble as long as it moves."""
    lag = lag_of(member, members)
    if member.is_left_behind and member.is_voter:
        return f"{member.node} is too far behind to vote ({lag:,} {_plural(lag, 'slot')})"
    if member.is_stuck and lag:
        return f"{member.node} is {lag:,} {_plural(lag, 'slot')} behind and does not move"
    return f"{member.node} is {lag:,} slots behind" if lag > LAG_SLOTS_MAX and member.is_voter else ""


def _astray(standing: QuorumAnalysis) -> Iterator[str]:
    """Members that hear the leader, and follow somebody else or nobody; one that is sent a state hears it late."""
    leader = standing.leader
    if leader is None:
        return
    for member in standing.members:
        is_linked = standing.reach.is_linked(leader.node, member.node)
        is_late = member.is_doubted or (member.is_fetching and not member.leader)
        if member.up and is_linked and not (standing.follows(member) or is_late):
            yield f"{member.node} follows {member.leader or 'nobody'}"


def _lost_links(standing: QuorumAnalysis) -> Iterator[tuple[str, str]]:
    """Who does not hear whom, and why: a node that lacks all its links by itself, the others pair by pair."""
    up = [member.node for member in standing.members if member.up]
    lost = standing.reach.gaps
    cut_off = [node for node in up if sum(gap.concerns(node) for gap in lost) == len(up) - 1 > 1]
    if len(cut_off) == len(up):
        cut_off = []
    for node in cut_off:
        own = [gap for gap in lost if gap.concerns(node)]
        yield f"{node} is cut off from {' and '.join(other for other in up if other != node)}", _reasons(own)
    for gap in lost:
        if not any(map(gap.concerns, cut_off)):
            yield str(gap), _reasons([gap])


def _reasons(lost: Sequence[Gap]) -> str:
    """Each reason once."""
    return "; ".join(dict.fromkeys(why.rstrip(".") for gap in lost for why in gap.deaf.values()))


def _divergences(up: Sequence[MemberReport]) -> list[str]:
    """Nodes that stand at the same slot must have the same digest."""
    return differences(_states(up))


def _states(up: Sequence[MemberReport]) -> list[tuple[str, int, str]]:
    """Node, slot and digest of each that keeps a state."""
    return [
        (member.node, member.applied_through, member.digest)
        for member in up
        if member.applied_through is not None and member.digest
    ]


def _what_becomes_of_the_odd(standing: QuorumAnalysis) -> str:
    """A node ends over its state only if a quorum holds another one."""
    seen, possible = agreeing(_states([member for member in standing.members if member.up and member.is_voter]))
    if seen >= standing.quorum:
        return "the odd node ends when it is compared next"
    if possible >= standing.quorum:
        return (
            "whether a majority agrees can't be seen while they stand at different slots; if one does, the odd node "
            "ends when it is compared next. Look again"
        )
    return (
        "no majority is seen to agree, and without one no node ends by itself. Start the voters that are down and look "
        'again; if it stays so, let clients wait and see "the replicas contradict each other" there'
    )


def _strangers(standing: QuorumAnalysis) -> list[str]:
    """Nodes of other clusters; they are no help to this one, whatever they are called."""
    if not standing.strangers:
        return []
    clusters = 1 + len({member.cluster_id for member in standing.strangers})
    where = ", ".join(member.address for member in standing.strangers)
    return [f"another cluster answers at {where}: the addresses belong to {clusters} different clusters"]


def _is_learner(member: MemberReport) -> bool:
    return not member.is_voter and member.node != UNNAMED


def _nobodies(members: Sequence[MemberReport]) -> list[str]:
    """Addresses that do not answer and that the nodes that do answer do not know."""
    unnamed = [member.address for member in members if member.node == UNNAMED]
    return unnamed if len(unnamed) < len(members) else []


def _away(members: Sequence[MemberReport]) -> list[str]:
    """Members that do not answer: an address that the others do not know may be theirs, by another name."""
    return [member.node for member in members if not member.up and member.node != UNNAMED]


def lag_of(member: MemberReport, members: Sequence[MemberReport]) -> int:
    """Slots between what is known chosen anywhere and what this node has applied."""
    own = (other for other in members if other.cluster_id == member.cluster_id)
    newest = max((other.chosen_through or 0 for other in own), default=0)
    return max(0, newest - (member.applied_through or 0))


def _silent(standing: QuorumAnalysis) -> list[MemberReport]:
    """Of whom nothing is heard from here, nor by any other member."""
    nobodies = _nobodies(standing.members)
    return [
        member
        for member in standing.members
        if not (member.up or member.is_refusing or standing.is_heard(member) or member.address in nobodies)
    ]


def _next_steps(standing: QuorumAnalysis) -> list[str]:
    members = standing.members
    silent = _silent(standing)
    hanging = [_label(member) for member in silent if member.problem == HANGS]
    gone = [member for member in silent if member.problem != HANGS]
    down = [member for member in gone if not _is_learner(member)]
    unstarted = [member for member in gone if _is_learner(member)]
    steps = [*_refusals(members)]
    if _doubts(members):
        steps.append(
            "let clients wait, keep every data directory, "
            'and see "the replicas contradict each other" in docs/OPERATING.md.'
        )
    elif _divergences([member for member in members if member.up]):
        steps.append(f'see "a replica diverged" in docs/OPERATING.md: {_what_becomes_of_the_odd(standing)}.')
    if len(silent) == len(members):
        steps.append(
            "nobody answered: check the endpoints (--endpoints, REPLOG_ENDPOINTS) and start the nodes; if they run, "
            "the way there may be slow: give them a longer --timeout."
        )
    elif down:
        steps.append(
            f"check {', '.join(f'{_label(member)} ({member.problem})' for member in down)}. If a disk is lost, see "
            '"replace a dead node" in docs/OPERATING.md; never `replog init` a node again.'
        )
    if hanging:
        steps.append(
            f"{', '.join(hanging)} {HANGS}: the process hangs, or its disk. Look at that disk and at the end of the "
            'log before anything is replaced; see "a node is down" in docs/OPERATING.md.'
        )
    steps += _ways(members)
    steps += [f"start {member.node}, or remove it: `replog member remove {member.node}`." for member in unstarted]
    for member in members:
        if member.up and not member.is_voting and member.is_voter:
            why = member.problem or "its disk is not trusted"
            steps.append(f"{member.node} keeps silent: {why}; {standing.way_back(member)}.")
    steps += [f'{what}: {why}; see "a link is missing" in docs/OPERATING.md.' for what, why in _lost_links(standing)]
    if not all(member.is_clock_right for member in members):
        steps.append('set the clocks right (chrony, ntpd) and see "a clock is wrong" in docs/OPERATING.md.')
    elif ahead_ms := max((member.log_time_ahead_ms for member in members), default=0):
        steps.append(
            f"log time is {format_span(ahead_ms)} ahead of the clocks: if they are right by now, it passes by itself "
            f'in about {format_span(ahead_ms / SLEW)}; see "a clock is wrong" in docs/OPERATING.md.'
        )
    if standing.leader is None and standing.spare >= 0 and not standing.word[0]:
        steps.append(
            "an election takes under a second, or several times SYNC p99; if this stays, nodes can't reach each other."
        )
    steps += _disk_steps(standing, silent)
    steps += [f"{member.node}: {lack}" for member in members for lack in member.lacks]
    return [*steps, *_endpoint_steps(standing)]


def _endpoint_steps(standing: QuorumAnalysis) -> Iterator[str]:
    """Where addresses that were asked are none of this cluster's."""
    if nobodies := " and ".join(_nobodies(standing.members)):
        away = " or ".join(_away(standing.members))
        yield (
            f"{f'unless {away} is there: ' * bool(away)}take {nobodies} out of the endpoints (--endpoints, "
            "REPLOG_ENDPOINTS), or let nodes join there (`replog join`)."
        )
    if standing.strangers:
        yield "ask the endpoints of one cluster only; if they are, an address among the members is wrong."


def _disk_steps(standing: QuorumAnalysis, silent: Sequence[MemberReport]) -> Iterator[str]:
    """Where a disk is full or hangs, or a log or a process has reached what it may take."""
    members = standing.members
    if standing.spare < 0 and (stalled := [member.node for member in members if _is_stalled(member)]):
        yield f"look at the disk of {' and '.join(stalled)}: when it goes on, so does the cluster."
    if any(member.is_storage_full and not (member.is_quota_full or member.is_address_space_full) for member in members):
        yield "make room on the disk; the node goes on by itself then."
    back = f"bring back {' and '.join(map(_label, silent))}, which the log may be kept for, or " if silent else ""
    for member in members:
        if member.is_address_space_full:
            yield f"{member.node}'s {_what_is_full(member)}: lift its limit (LimitAS, ulimit -v), then start it again."
        elif member.is_quota_full:
            yield f"{member.node}'s {_what_is_full(member)}: {back}raise it."


def _refusals(members: Sequence[MemberReport]) -> Iterator[str]:
    """Each reason once, and whole: the table has no room for it."""
    refusing = [member for member in members if member.is_refusing]
    for why in dict.fromkeys(member.problem for member in refusing):
        who = " and ".join(_label(member) for member in refusing if member.problem == why)
        yield f'{who} can\'t be asked: {why.rstrip(".")}; see "whoever asks is refused" in docs/OPERATING.md.'


def _ways(members: Sequence[MemberReport]) -> Iterator[str]:
    """Members that run, and that only whoever asks from here does not reach."""
    for member in members:
        if not member.is_refusing and (others := hearers(member, members)):
            yield (
                f"{member.node} runs, since {' and '.join(others)} hear{'s' * (len(others) == 1)} it, and can't "
                f"be reached from here ({member.problem}): look at the way from this machine to {member.address}; if "
                f"the node is elsewhere by now, `replog member set-address {member.node}=HOST:PORT`."
            )


def _label(member: MemberReport) -> str:
    return member.address if member.node == UNNAMED else member.node


def _plural(count: int, word: str) -> str:
    return word if count == 1 else f"{word}s"
