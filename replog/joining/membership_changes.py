"""Changes of members as people ask for them: look at who belongs, plan from that, and ask.

A plan is made anew from what is there, so of two people at once each gets what was asked for, and who asks for what is
so already has a success: whatever was killed is asked for again.

Never: say that a node may be wiped before a quorum of those that are left knows durably that it is gone.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping

import anyio
import attrs

from replog.client import Client, Members, ask_status
from replog.client.members import LOST_TO_ANOTHER
from replog.errors import ChangeRefused, ConfigError, OutcomeUnknown, Refused, Unavailable
from replog.paxos.ballot import parse_node
from replog.paxos.effects import NoChangeCode as Code
from replog.wire.status import NodeStatus

LOOKS_MAX = 5
"""So often a change is asked for anew because the members changed meanwhile."""
_LOOK_AGAIN_S = 0.05
RETIRED_S_MAX = 30.0
"""Who has not followed a change by then is away."""


@attrs.frozen
class Plan:
    """What the members are to be.

    Parameters
    ----------
    gone: nodes that have no part in it any more.
    witnesses: newcomers that keep the log and no state.
    is_news: it says what the log does not say yet, though the node that was asked knows it from its own configuration.
    """

    voters: tuple[str, ...]
    learners: tuple[str, ...]
    addresses: dict[str, str] = attrs.field(factory=dict)
    gone: tuple[str, ...] = ()
    witnesses: tuple[str, ...] = ()
    is_news: bool = False

    def is_so(self, members: Members) -> bool:
        """Whether there is nothing to be done."""
        is_same = {*self.voters} == {*members.voters} and {*self.learners} == {*members.learners}
        is_same &= {*self.witnesses} <= {*members.witnesses}
        return is_same and not self.is_news and self.addresses.items() <= dict(members.addresses).items()


Planner = Callable[[Members], Plan]
"""Makes a plan from the members as they are; raises ``ConfigError`` at what can't be meant."""


@attrs.frozen
class Change:
    """What was asked for, and who belonged before and after."""

    before: Members
    after: Members
    planned: Plan

    @property
    def wipeable(self) -> tuple[str, ...]:
        """Who is gone and has left a machine. Where another member is by now, that may have their directory."""
        before, taken = self.before.addresses, {*self.after.addresses.values()}
        return tuple(name for name in self.planned.gone if before.get(name) and before[name] not in taken)


def seconds_left(deadline_s: float) -> float:
    """Return the seconds until ``deadline_s`` on the event loop's clock, or 0 if it has passed."""
    return max(0.0, deadline_s - anyio.current_time())


async def carry_out(
    client: Client, plan: Planner, *, timeout_s: float, if_version: int | None = None, is_dry_run: bool = False
) -> Change:
    """Ask for a change; where others changed the members meanwhile, plan anew and ask again.

    Parameters
    ----------
    timeout_s: seconds for the whole call.
    if_version: refuse instead, unless the members have this version.
    is_dry_run: change nothing, and wait for nothing to pass.

    Raises
    ------
    ConfigError: the plan can't be made of these members.
    ChangeRefused, OutcomeUnknown, Unavailable: as of ``Client.change_members``.
    """
    deadline_s = anyio.current_time() + timeout_s
    for left in reversed(range(LOOKS_MAX)):
        before = await client.members(timeout=seconds_left(deadline_s))
        planned = plan(before)
        if planned.is_so(before):
            return Change(before, before, planned)
        try:
            after = await client.change_members(
                planned.voters,
                planned.learners,
                addresses=planned.addresses,
                witnesses=planned.witnesses,
                if_version=if_version or before.version,
                is_dry_run=is_dry_run,
                timeout=min(1.0 if is_dry_run else math.inf, seconds_left(deadline_s)),
            )
        except ChangeRefused as refused:
            if if_version or not left or refused.code not in (Code.OTHER_VERSION.value, LOST_TO_ANOTHER):
                raise
            await anyio.sleep(_LOOK_AGAIN_S)
        except OutcomeUnknown:  # planning again could apply the change twice, or undo a later one
            if if_version or (found := await _members_if_done(client, plan, deadline_s)) is None:
                raise
            return Change(before, found, planned)
        else:
            return Change(before, after, planned)
    raise AssertionError(LOOKS_MAX)


async def _members_if_done(client: Client, plan: Planner, deadline_s: float) -> Members | None:
    """Return the members if they already satisfy ``plan``, or None if they do not or the leader does not answer."""
    try:
        members = await client.members(timeout=seconds_left(deadline_s))
        return members if plan(members).is_so(members) else None
    except (Unavailable, Refused, ConfigError):
        return None


async def check_vacant(node: str, address: str, members: Members, *, timeout_s: float = math.inf) -> None:
    """Raise ``Refused`` if another member answers where ``node`` is to be: the log can't see that two names of a host
    are one. Raise ``Unavailable`` if ``timeout_s`` seconds pass before the check ends.
    """
    try:
        with anyio.fail_after(timeout_s):
            found = (await ask_status(address)).node
    except Unavailable:
        return
    except TimeoutError:
        raise Unavailable(
            f"the timeout ended while checking that no other member answers at {address}; allow more time."
        ) from None
    if found != node and found in (*members.voters, *members.learners):
        raise Refused(f"{found} answers at {address}, so {node} can't be there: give it an address of its own.")


async def wait_until_retired(client: Client, change: Change, *, timeout_s: float) -> None:
    """Until those that are gone may be stopped and wiped (M9).

    Raises
    ------
    OutcomeUnknown: the members were changed, and it has not come so far in time.
    """
    deadline_s = anyio.current_time() + min(timeout_s, RETIRED_S_MAX)
    version = change.after.version
    status: NodeStatus | None = None
    while True:
        status = await _leader_status(client, deadline_s) or status
        if status is not None and status.may_wipe_removed and status.membership_version >= version:
            return
        await anyio.sleep(min(_LOOK_AGAIN_S, seconds_left(deadline_s)))
        if not seconds_left(deadline_s):
            names = " and ".join(change.planned.gone)
            raise OutcomeUnknown.of_request(
                f"the members have version {version}, and {_missing(status)}. If {names} runs, keep it running "
                "until replog status says that what was removed may be stopped."
            )


def _missing(status: NodeStatus | None) -> str:
    """What has not followed the change, in words."""
    if status is not None:
        away = [name for name in status.voters if name not in status.witnesses and status.links.get(name)]
        if status.role == "leader" and status.witnesses and away:
            return f"{' and '.join(away)} has not followed them: bring it back, or replace it, too"
    return "no quorum of them has followed yet: `replog status` says who is away or behind"


async def _leader_status(client: Client, deadline_s: float) -> NodeStatus | None:
    try:
        await client.members(timeout=seconds_left(deadline_s))  # which takes the client to whoever leads by now
        return await client.status(timeout=seconds_left(deadline_s))
    except Unavailable:
        return None


# --- plans ---


def adding(node: str, address: str, *, is_witness: bool = False) -> Planner:
    """Let a node follow without a vote; ``node``: empty for who is there already, or the next name that is free."""

    def plan(members: Members) -> Plan:
        known = [name for name in members.learners if members.addresses.get(name) == address]
        name = node or next(iter(known), members.next_node)
        there = members.addresses.get(name) or address
        if there != address:
            raise ConfigError(
                f"{name} is a member already, at {there}; `replog member set-address {name}={address}` moves it."
            )
        learners = members.learners if name in members.voters else (*members.learners, name)
        return Plan(members.voters, learners, {name: address}, witnesses=(name,) if is_witness else ())

    return plan


def promoting(*nodes: str) -> Planner:
    """Let learners vote."""

    def plan(members: Members) -> Plan:
        for node in nodes:
            _check_member(members, node)
        return Plan((*members.voters, *nodes), _without(members.learners, *nodes))

    return plan


def removing(node: str) -> Planner:
    """Take a node out, for good."""

    def plan(members: Members) -> Plan:
        check_known(members, node)
        return Plan(_without(members.voters, node), _without(members.learners, node), gone=(node,))

    return plan


def replacing(node: str, by: str) -> Planner:
    """Let a learner vote in the place of a node, in one step."""

    def plan(members: Members) -> Plan:
        check_known(members, node)
        _check_member(members, by)
        if node not in (*members.voters, *members.learners) and by not in members.voters:
            raise ConfigError(
                f"{node} is no member any more, so {by} can't take its place; `replog member promote {by}` lets it "
                "vote beside the others."
            )
        if node in (*members.voters, *members.learners) and (by in members.voters or by == node):
            raise ConfigError(
                f"{by} votes already, so it can't take the place of {node}: name a learner, or take {node} out alone "
                f"(replog member remove {node})."
            )
        voters = (*_without(members.voters, node), by)
        return Plan(voters, _without(members.learners, node, by), gone=(node,))

    return plan


def moving(addresses: Mapping[str, str]) -> Planner:
    """Say where members are reached from now on; two that have each other's address get their own in one step."""

    def plan(members: Members) -> Plan:
        for node in addresses:
            _check_member(members, node)
        is_news = not addresses.keys() <= {*members.addressed}
        return Plan(members.voters, members.learners, dict(addresses), is_news=is_news)

    return plan


def _check_member(members: Members, node: str) -> None:
    if node not in (*members.voters, *members.learners):
        raise ConfigError(
            f"{node} is no member; the members are {', '.join((*members.voters, *members.learners))}. "
            "A new node joins first: replog join."
        )


def check_known(members: Members, node: str) -> None:
    """Raise ``ConfigError`` for a node that never belonged; one that was removed already is gone."""
    if parse_node(node) >= parse_node(members.next_node or node):
        _check_member(members, node)


def _without(names: Iterable[str], *gone: str) -> tuple[str, ...]:
    return tuple(name for name in names if name not in gone)
