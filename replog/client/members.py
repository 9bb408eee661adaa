"""Who belongs to a cluster, and changing it, as a client sees it.

A change is decided by the order of the log: it is done when the Membership that is released with the version that the
leader named is the one that was asked for, and not done when it is another's.

A leader that is deposed may drop the change that it proposed. The client then resubmits the change to the next leader.
Every submission of one change names the version that it replaces (compare-and-set). So the log applies at most one of
them, and none of them can undo a later change.
"""

from __future__ import annotations

import random as random_module
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, TypeVar

import anyio
import attrs

from replog.errors import ChangeRefused, OutcomeUnknown, Refused, Unavailable
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.effects import NoChangeCode as Code
from replog.paxos.membership import Member
from replog.wire.addresses import check_member_address
from replog.wire.client_messages import ChangeMembersAnswer, ChangeMembersRequest, Status, StatusRequest, TransferAnswer
from replog.wire.codec import FrameError
from replog.wire.status import NodeStatus, decode_status

from .arguments import address_checked, by_node_checked, count_checked, incarnation_checked, nodes_checked
from .core.reads import Question
from .core.retry import Backoff
from .options import ClientOptions

if TYPE_CHECKING:
    from .io_loop import IoLoop

_Reply = TypeVar("_Reply", Status, TransferAnswer, ChangeMembersAnswer)

LOST_TO_ANOTHER = "lost"

_PROBE_TIMEOUT_S = 0.5
"""How long the client first waits for a leader before it looks for a proposed change in the log again."""
_ACCEPTED = ("", Code.NOTHING_TO_DO.value)

REFUSAL_STEPS = {
    Code.NOT_LEADER: "ask again",
    Code.IMPOSSIBLE: "write it differently",
    Code.OTHER_VERSION: "look at the members again, then ask for what is still wanted",
    Code.NO_VOTERS: "keep one, or let another node join first",
    Code.TWO_ROLES: "name each node once",
    Code.ID_USED: "give the node one of those, in a directory of its own",
    Code.NO_LEARNER: "add it as one, and promote it when it has caught up",
    Code.NOTHING_TO_DO: "nothing is to be done",
    Code.CHANGE_OPEN: "ask again in a moment",
    Code.ABSTAINING: "let its machine join anew, under a new id",
    Code.BEHIND: "see that it runs and is reached, and wait for it",
    Code.NO_QUORUM: "bring back those that are away, or name others",
    Code.ADDRESS_TAKEN: "give each member its own",
    Code.NO_ADDRESS: "say where it is reached, too",
    Code.OTHER_INCARNATION: "leave its incarnation out, or let a new directory join under a new id",
    Code.KEEPS_STATE: "let another node join as one",
    Code.FEW_STATES: "let another node with a state join first, or remove a witness",
}
"""What to do about each refusal."""


@attrs.frozen(kw_only=True)
class Members:
    """Who belongs, as one node's log says it.

    Parameters
    ----------
    version: counts changes, from 1.
    voters, learners: their names.
    addresses: where each is reached, by name.
    incarnations: which directory of a member counts, in hex, where the log says it.
    addressed: whose address the log says; of the others each node knows it from its own configuration.
    next_node: the lowest name that no member ever had: a newcomer's.
    witnesses: of both, those that keep the log and no state: they vote and never lead.
    """

    version: int
    voters: tuple[str, ...]
    learners: tuple[str, ...] = ()
    addresses: Mapping[str, str] = attrs.field(factory=dict)
    incarnations: Mapping[str, str] = attrs.field(factory=dict)
    addressed: tuple[str, ...] = ()
    next_node: str = ""
    witnesses: tuple[str, ...] = ()

    @property
    def quorum_count(self) -> int:
        """How many voters have to be up for writes and linearizable reads."""
        return len(self.voters) // 2 + 1

    @property
    def failures_survived(self) -> int:
        """How many voters may be lost at once."""
        return len(self.voters) - self.quorum_count


def members_of(status: NodeStatus) -> Members:
    """What a node says of them."""
    return Members(
        version=status.membership_version,
        voters=tuple(status.voters),
        learners=tuple(status.learners),
        addresses=status.members,
        incarnations=status.incarnations,
        addressed=tuple(status.addressed),
        next_node=status.next_node,
        witnesses=tuple(status.witnesses),
    )


@attrs.frozen(kw_only=True)
class Wanted:
    """A change as its caller asks for it, checked."""

    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    described: tuple[Member, ...]
    if_version: int
    is_dry_run: bool

    def request(self, number: int) -> ChangeMembersRequest:
        return ChangeMembersRequest(
            number, self.voters, self.learners, self.if_version, self.described, self.is_dry_run
        )

    def is_in(self, members: Members) -> bool:
        """Whether this is what stands in the log."""
        is_same = _names(self.voters) == members.voters and _names(self.learners) == members.learners
        return is_same and all(self._is_told(one, node_name(one.node), members) for one in self.described)

    @staticmethod
    def _is_told(one: Member, name: str, members: Members) -> bool:
        return (
            (not one.is_witness or name in members.witnesses)
            and one.address in ("", members.addresses.get(name))
            and one.incarnation.hex() in ("", members.incarnations.get(name))
        )


def wanted(
    voters: Iterable[str],
    learners: Iterable[str],
    addresses: Mapping[str, str],
    incarnations: Mapping[str, str],
    witnesses: Iterable[str],
    if_version: int | None,
    *,
    is_dry_run: bool,
) -> Wanted:
    """Raises ``TypeError`` and ``ValueError`` at what can't be meant."""
    told_addresses = {
        node: check_member_address(address_checked(address, f"addresses of n{node}"))
        for node, address in by_node_checked(addresses, "addresses").items()
    }
    told_incarnations = by_node_checked(incarnations, "incarnations")
    told_witnesses = nodes_checked(witnesses, "witnesses")
    described = [
        Member(
            node,
            told_addresses.get(node, ""),
            incarnation_checked(told_incarnations.get(node, "")),
            node in told_witnesses,
        )
        for node in sorted({*told_addresses, *told_incarnations, *told_witnesses})
    ]
    return Wanted(
        voters=nodes_checked(voters, "voters"),
        learners=nodes_checked(learners, "learners"),
        described=tuple(described),
        if_version=0 if if_version is None else count_checked(if_version, "if_version", "versions"),
        is_dry_run=bool(is_dry_run),
    )


class MemberCalls:
    """What a client may ask about its cluster's members."""

    _options: ClientOptions
    _random: random_module.Random
    _traffic: IoLoop

    async def members(self, *, is_stale: bool = False, timeout: float = 5.0) -> Members:  # noqa: ASYNC109
        """Who belongs to the cluster, as its leader's log says it.

        Parameters
        ----------
        is_stale: as the log of whatever node is connected says it; needs no leader.
        timeout: seconds.

        Raises
        ------
        Unavailable: no leader, or no node, answered in time.
        """
        deadline_s = self._deadline_s(timeout)
        version = 0 if is_stale else await self._leader_version(deadline_s)
        backoff = Backoff(self._options.retry_first_s, self._options.retry_max_s, self._random)
        while True:
            found = await self._look(deadline_s)
            if found.version >= version:
                return found
            if not await _pause(backoff, deadline_s):
                raise Unavailable(
                    f"the leader has membership version {version}, but the connected node still has version "
                    f"{found.version}; try again."
                )

    async def change_members(
        self,
        voters: Iterable[str],
        learners: Iterable[str] = (),
        *,
        addresses: Mapping[str, str] = {},
        incarnations: Mapping[str, str] = {},
        witnesses: Iterable[str] = (),
        if_version: int | None = None,
        is_dry_run: bool = False,
        timeout: float = 10.0,  # noqa: ASYNC109
    ) -> Members:
        """Make others the members, in one step, and wait until the log says so; returns them.

        A newcomer is a learner first, under a name that was never used (``Members.next_node``), and may be a voter when
        it has caught up. A change that was made already is a success.

        If a new leader has dropped the change, the client resubmits it. A resubmission never applies the change twice
        and never undoes a later change.

        Parameters
        ----------
        voters, learners: all of them, by name, from the change on.
        addresses: ``host:port`` by name, of newcomers and of members that moved. Nobody looks whether they answer
            there, and clients are sent there at once: ask first (``ask_status``), as `replog member set-address` does.
        incarnations: which directory of a newcomer counts, in hex; of others the one that was met first does. For a
            voter that has none in the log it is refused.
        witnesses: newcomers that keep the log and no state, and so never lead; members that are ones stay ones.
        if_version: refuse, unless the members have this version.
        is_dry_run: change nothing; returns the members as they are if the change would not be refused.
        timeout: seconds for the whole call, including resubmissions.

        Raises
        ------
        ChangeRefused: definitely not done; the message says why, and what to do first.
        OutcomeUnknown: asked for, and not seen in the log in time; asking again is safe.
        Unavailable: no leader could be asked in time; definitely not done.
        TypeError, ValueError: a name is no node's, or an address no ``host:port``.
        """
        asked = wanted(voters, learners, addresses, incarnations, witnesses, if_version, is_dry_run=is_dry_run)
        deadline_s = self._deadline_s(timeout)
        backoff = Backoff(self._options.retry_first_s, self._options.retry_max_s, self._random)
        if if_version is None and not asked.is_dry_run:  # a lost connection repeats the request, too
            asked = attrs.evolve(asked, if_version=await self._leader_version(deadline_s))
        question: Question | None = None
        while True:
            question = Question(asked.request(self._traffic.reads.take_id()), deadline_s, after=question)
            answer = await self._ask(question, ChangeMembersAnswer)
            if answer.code in _ACCEPTED:
                return await self._await_version(asked, answer.version, deadline_s, backoff)
            is_outdated = answer.code == Code.OTHER_VERSION.value
            if is_outdated and question.is_doubtful and answer.version > asked.if_version:
                return await self._await_version(asked, asked.if_version + 1, deadline_s, backoff)
            if is_outdated and if_version is not None and answer.version == if_version + 1:
                members = await self._await_members(asked, answer.version, deadline_s, backoff)
                if asked.is_dry_run or asked.is_in(members):  # an earlier call made this change
                    return members
                raise _lost(answer.version)
            may_rebase = is_outdated and if_version is None and not question.is_doubtful
            if may_rebase:  # no leader has proposed this change, and the caller accepts any version
                asked = attrs.evolve(asked, if_version=answer.version)
            pause_s = backoff.next_s()
            if not (answer.may_pass or may_rebase) or anyio.current_time() + pause_s > deadline_s:
                told = f"the members are as before: {answer.reason}; {_step(answer.code)}."
                raise question.refused(ChangeRefused(told, code=answer.code))
            await anyio.sleep(pause_s)

    async def _leader_version(self, deadline_s: float) -> int:
        """Return the leader's membership version, which it reports when it refuses a dry run without voters."""
        probe = ChangeMembersRequest(self._traffic.reads.take_id(), (), is_dry_run=True)
        return (await self._ask(Question(probe, deadline_s), ChangeMembersAnswer)).version

    async def _look(self, deadline_s: float) -> Members:
        return members_of(await self._report(deadline_s))

    async def _await_version(self, asked: Wanted, version: int, deadline_s: float, backoff: Backoff) -> Members:
        """Wait until ``version`` is chosen, and return the members if they are the requested ones."""
        members = await self._await_members(asked, version, deadline_s, backoff)
        if asked.is_dry_run or asked.is_in(members):
            return members
        if members.version > version:
            raise OutcomeUnknown.of_request(
                f"the members have version {members.version} by now: look whether {version} was this."
            )
        raise _lost(version)

    async def _await_members(self, asked: Wanted, version: int, deadline_s: float, backoff: Backoff) -> Members:
        """Wait for members of at least ``version``, and resubmit the change whenever a leader has dropped it.

        Every failure is ``OutcomeUnknown``, even a refusal: a later leader may still choose the first proposal.
        """
        proposed = f"members of version {version} were proposed, and are not seen in the log yet: look"
        obstacle, probe_timeout_s = "", _PROBE_TIMEOUT_S
        try:
            while (members := await self._look(deadline_s)).version < version:
                if not await _pause(backoff, deadline_s):
                    raise OutcomeUnknown.of_request(f"{proposed}.{obstacle}")
                if asked.is_dry_run or version != asked.if_version + 1:
                    continue
                try:
                    answer = await self._resubmit(asked, min(deadline_s, anyio.current_time() + probe_timeout_s))
                except (Unavailable, OutcomeUnknown):  # no leader answered; the log may have the change anyway
                    probe_timeout_s *= 2
                    continue
                is_refused = answer.code not in (*_ACCEPTED, Code.CHANGE_OPEN.value, Code.OTHER_VERSION.value)
                obstacle = f" The leader refuses to propose them again: {answer.reason}." if is_refused else ""
                if is_refused and not answer.may_pass:
                    raise OutcomeUnknown.of_request(f"{proposed}.{obstacle}")
        except (Unavailable, Refused) as error:
            raise OutcomeUnknown.of_request(f"{proposed}.{obstacle} {error}") from error
        return members

    async def _resubmit(self, asked: Wanted, deadline_s: float) -> ChangeMembersAnswer:
        """Submit the change again if the leader's ballot has no proposal for it.

        A dry run finds that out: a leader refuses it while a change is open. Dry runs stay out of the audit log.
        """
        probe = attrs.evolve(asked, is_dry_run=True).request(self._traffic.reads.take_id())
        answer = await self._ask(Question(probe, deadline_s), ChangeMembersAnswer)
        if answer.code:
            return answer
        return await self._ask(Question(asked.request(self._traffic.reads.take_id()), deadline_s), ChangeMembersAnswer)

    async def _report(self, deadline_s: float) -> NodeStatus:
        """What the connected node says of itself. Raises ``Unavailable``, also where that can't be read."""
        answer = await self._ask(Question(StatusRequest(self._traffic.reads.take_id()), deadline_s), Status)
        try:
            return decode_status(answer.report)
        except FrameError as error:
            raise Unavailable(f"{error}.") from error

    # --- the client's own ---

    def _deadline_s(self, timeout: float | None) -> float:
        raise NotImplementedError

    async def _ask(self, question: Question, wanted: type[_Reply]) -> _Reply:
        raise NotImplementedError


async def _pause(backoff: Backoff, deadline_s: float) -> bool:
    """Sleep until the next attempt or the deadline, whichever is first. Return whether time is left."""
    await anyio.sleep_until(min(anyio.current_time() + backoff.next_s(), deadline_s))
    return anyio.current_time() < deadline_s


def _lost(version: int) -> ChangeRefused:
    told = f"not done: another change took version {version}; {REFUSAL_STEPS[Code.OTHER_VERSION]}."
    return ChangeRefused(told, code=LOST_TO_ANOTHER)


def _step(code: str) -> str:
    """A release that knows more reasons says more codes."""
    return next((step for known, step in REFUSAL_STEPS.items() if known.value == code), "see its log")


def _names(nodes: Iterable[NodeId]) -> tuple[str, ...]:
    return tuple(map(node_name, nodes))
