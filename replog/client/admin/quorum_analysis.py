"""What can be expected of a cluster by what its members said: who leads, who helps, how many may fail.

Never: say more than the members did.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import attrs

from replog.paxos.ballot import BALLOT_ZERO, Ballot, parse_ballot

from .member_report import MemberReport
from .reachability import Reach, gaps


@attrs.frozen
class Prospects:
    """Of the cluster's own members what can be expected.

    Parameters
    ----------
    total: voters.
    strangers: nodes of other clusters that answered where members were looked for.
    """

    members: Sequence[MemberReport]
    strangers: Sequence[MemberReport]
    total: int
    reach: Reach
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


def prospects_of(members: Sequence[MemberReport], voter_count: int, cluster_id: str) -> Prospects:
    own = [member for member in members if member.cluster_id in ("", cluster_id) and member.belongs]
    up = [member for member in own if member.up]
    reach = Reach(
        voters=[member.node for member in up if can_vote(member)],
        servers=[member.node for member in up if can_vote(member) and _can_take_commands(member)],
        gaps=gaps(
            [member.node for member in up if not member.is_doubted], {member.node: member.links for member in up}
        ),
        quorum=voter_count // 2 + 1,
    )
    spare = reach.survives()
    return Prospects(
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
