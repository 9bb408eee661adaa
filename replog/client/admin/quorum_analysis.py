"""What can be expected of a cluster by what its members said: who leads, who helps, how many may fail.

Never: say more than the members did.

Who hears whom among the nodes that answered, and how many of them may fail before no leader can serve.

A leader needs a quorum that it hears itself; nobody passes messages on. So what counts is not how many voters are up,
but whether some voter hears enough of the others, and whether one still does when others are gone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import combinations

import attrs

from replog.paxos.ballot import BALLOT_ZERO, Ballot, parse_ballot

from .member_report import MemberReport

EXACT_VOTERS_MAX = 11
"""Above this every choice of failures would be too many to try; a bound that is never too high is told instead."""

Links = Mapping[str, Mapping[str, str]]
"""By node and other node: empty if it hears the other one, else why not. What is absent is not known."""


@attrs.frozen
class Gap:
    """Two nodes that are up, of which one does not hear the other; ``deaf`` says which, and why.

    Parameters
    ----------
    deaf: by the node that does not hear the other one.
    """

    first: str
    second: str
    deaf: Mapping[str, str]

    def __str__(self) -> str:
        if len(self.deaf) == 2:
            return f"{self.first} and {self.second} do not hear each other"
        (deaf,) = self.deaf
        return f"{deaf} does not hear {self.other(deaf)}"

    def other(self, node: str) -> str:
        return self.second if node == self.first else self.first

    def concerns(self, node: str) -> bool:
        return node in (self.first, self.second)


def gaps(nodes: Sequence[str], links: Links) -> list[Gap]:
    """The pairs that lack a link, in the order of ``nodes``. One that does not answer the other is no use to it."""

    def of(first: str, second: str) -> Gap:
        told = {first: links.get(first, {}).get(second, ""), second: links.get(second, {}).get(first, "")}
        return Gap(first, second, {node: why for node, why in told.items() if why})

    return [gap for first, second in combinations(nodes, 2) if (gap := of(first, second)).deaf]


@attrs.frozen
class Connectivity:
    """Voters that are up and vote, and which of them lack a link.

    Parameters
    ----------
    servers: those of them that could lead and take commands: no witness, and none whose disk is full.
    quorum: how many voters a leader needs, itself among them.
    """

    voters: Sequence[str]
    servers: Sequence[str]
    gaps: Sequence[Gap]
    quorum: int

    def is_linked(self, node: str, other: str) -> bool:
        """Whether messages pass between the two, as far as is known."""
        return not any({gap.first, gap.second} == {node, other} for gap in self.gaps)

    def survives(self) -> int:
        """How many of the voters may fail, whichever, so that a server among the rest still hears a quorum.

        Where no server does, 0 if another voter does, which can be read from; else -1.
        """
        return max(self._survives(self.servers), min(0, self._survives(self.voters)))

    def _survives(self, hubs: Sequence[str]) -> int:
        circles = self._circles()
        if len(circles) > EXACT_VOTERS_MAX:
            return self._survives_at_least([len(circles[hub]) for hub in hubs])
        count = -1
        while all(self._has_hub(circles, hubs, frozenset(lost)) for lost in combinations(circles, count + 1)):
            count += 1
        return count

    def _has_hub(self, circles: Mapping[str, frozenset[str]], hubs: Sequence[str], lost: frozenset[str]) -> bool:
        return any(len(circles[hub] - lost) >= self.quorum for hub in hubs if hub not in lost)

    def _survives_at_least(self, sizes: Sequence[int]) -> int:
        """More voters than fail would each still hear a quorum, had those that fail been in their circle."""
        count = -1
        while sum(size - (count + 1) >= self.quorum for size in sizes) > count + 1:
            count += 1
        return count

    def _circles(self) -> dict[str, frozenset[str]]:
        """By voter: itself, and the voters with which it has a link."""
        return {node: frozenset(other for other in self.voters if self.is_linked(node, other)) for node in self.voters}


@attrs.frozen
class QuorumAnalysis:
    """Of the cluster's own members what can be expected.

    Parameters
    ----------
    total: voters.
    strangers: nodes of other clusters that answered where members were looked for.
    """

    members: Sequence[MemberReport]
    strangers: Sequence[MemberReport]
    total: int
    reach: Connectivity
    spare: int
    leader: MemberReport | None

    @property
    def up(self) -> int:
        return len(self.reach.voters)

    @property
    def quorum(self) -> int:
        return self.reach.quorum

    def follows(self, member: MemberReport) -> bool:
        """Whether it is the leader, or follows it and hears it."""
        leader = self.leader
        if leader is None or member is leader:
            return leader is not None
        return member.leader == leader.node and self.reach.is_linked(leader.node, member.node)

    @property
    def followers(self) -> int:
        """Voters that help the leader, itself among them."""
        return sum(can_vote(member) and self.follows(member) for member in self.members)

    @property
    def refusing(self) -> int:
        """Voters that refuse whoever asks from here: of what they do nothing is known."""
        return sum(member.is_refusing and member.is_voter for member in self.members)

    @property
    def hidden(self) -> int:
        """Voters that run, and can't be asked from here: they refuse, or others hear them."""
        return sum(member.is_voter and (member.is_refusing or self.is_heard(member)) for member in self.members)

    def is_heard(self, member: MemberReport) -> bool:
        """Whether it is silent only towards whoever asks from here."""
        return bool(hearers(member, self.members))

    @property
    def is_hidden(self) -> bool:
        """Whether there may be a quorum that only can't be seen from here."""
        return self.spare < 0 < self.hidden and self.up + self.hidden >= self.quorum

    @property
    def word(self) -> tuple[str, list[str]]:
        """Who leads though no quorum is seen to follow, and who says so: itself, or members that hear it."""
        up = [member for member in self.members if member.up]
        says = [member for member in up if member.links.get(member.leader) == "" or _leads_somebody(member)]
        newest = max(says, key=lambda member: _ballot_key(member.ballot), default=None)
        if newest is None or any(member.node == newest.leader and member.role != "leader" for member in up):
            return "", []
        return newest.leader, [member.node for member in says if member.leader == newest.leader]

    @property
    def can_write(self) -> bool:
        """Whether a command is chosen and answered, which takes a leader that applies it."""
        leader = self.leader
        is_able = leader is not None and not (leader.is_storage_full or leader.is_stuck)
        return is_able and self.followers >= self.quorum

    @property
    def reformatted(self) -> list[str]:
        """The voters that answer from a directory that was formatted anew."""
        return [member.node for member in self.members if member.is_voter and member.is_reformatted]

    @property
    def rivals(self) -> list[MemberReport]:
        """The nodes with another history that know a quorum of this cluster's voters by other incarnations."""
        return [member for member in self.strangers if member.is_namesake and len(member.disowned) >= self.quorum]

    def way_back(self, silent: MemberReport) -> str:
        """What to do about a voter that runs and does not vote; to rejoin takes a quorum without it."""
        if silent.awaited_peers:
            return f"wait a few seconds, and start or resume {' and '.join(silent.awaited_peers)}"
        if silent.is_doubted:
            return "see `memory_doubted` in docs/OPERATING.md"
        if self.spare >= 0:
            return "stop it and run `replog rejoin` on its directory"
        abstaining = sum(one.up and one.is_voter and not (one.is_voting or one.is_doubted) for one in self.members)
        if self.total - abstaining >= self.quorum:
            return "bring back the others first; if their disks are lost, see `replog recover survey`"
        too_few = "too few voters are left that trust their disks: " if self.total > 1 else ""
        return f"{too_few}see `replog recover survey`"


def hearers(member: MemberReport, members: Sequence[MemberReport]) -> list[str]:
    """Who hears a member that does not answer here: it runs, and the way to it is what is missing."""
    return [] if member.up else [other.node for other in members if other.up and other.links.get(member.node) == ""]


def own_cluster(cluster_ids: Sequence[str]) -> str:
    """Which cluster is meant where nodes of several answered: that of most of them, the first one of several such."""
    counts = Counter(cluster_id for cluster_id in cluster_ids if cluster_id)
    return max(counts, key=lambda cluster_id: counts[cluster_id], default="")


def prospects_of(members: Sequence[MemberReport], voter_count: int, cluster_id: str) -> QuorumAnalysis:
    own = [member for member in members if member.cluster_id in ("", cluster_id) and member.belongs]
    up = [member for member in own if member.up]
    reach = Connectivity(
        voters=[member.node for member in up if can_vote(member)],
        servers=[member.node for member in up if can_vote(member) and _can_take_commands(member)],
        gaps=gaps(
            [member.node for member in up if not member.is_doubted], {member.node: member.links for member in up}
        ),
        quorum=voter_count // 2 + 1,
    )
    spare = reach.survives()
    return QuorumAnalysis(
        members=own,
        strangers=[member for member in members if member.cluster_id not in ("", cluster_id)],
        total=voter_count,
        reach=reach,
        spare=spare,
        leader=_leader(own) if spare >= 0 else None,
    )


def can_vote(member: MemberReport) -> bool:
    is_able = member.is_voting and not member.is_disk_stalled and not member.is_left_behind
    return member.up and member.is_voter and is_able


def _can_take_commands(member: MemberReport) -> bool:
    return member.role != "witness" and not member.is_storage_full


def _leads_somebody(member: MemberReport) -> bool:
    return member.role == "leader" and "" in member.links.values()


def _leader(members: Sequence[MemberReport]) -> MemberReport | None:
    """Of the nodes that call themselves leader the one with the newest ballot: an older one was not told yet."""
    claims = [member for member in members if member.up and member.role == "leader"]
    return max(claims, key=lambda member: _ballot_key(member.ballot), default=None)


def _ballot_key(ballot: str) -> Ballot:
    """What can't be read is of another release, or of a stranger: it is below all others."""
    try:
        return parse_ballot(ballot)
    except ValueError:
        return BALLOT_ZERO
