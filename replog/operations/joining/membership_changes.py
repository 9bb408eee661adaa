"""Membership changes as operators request them: read the members, plan the target, and submit it.

Each attempt plans from the current members. So concurrent operators each get what they asked for, and a change that is
already in force succeeds. An interrupted command can therefore be repeated.

A removed node is reported as safe to wipe only after a quorum of the remaining voters has durably recorded its removal.
"""

import math
import secrets
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

import anyio
import attrs

from replog.client import Client, Members, ask_status
from replog.client.members import LOST_TO_ANOTHER
from replog.errors import ChangeRefused, ConfigError, OutcomeUnknown, Refused, ReplogError, Unavailable
from replog.paxos.ballot import parse_node
from replog.paxos.effects import NoChangeCode as Code
from replog.paxos.member_labels import RANDOM_BYTES, has_label, is_label, labelled_incarnation
from replog.wire.status import NodeStatus

ATTEMPTS_MAX = 5
"""The number of attempts when concurrent membership changes interfere."""
_POLL_INTERVAL_S = 0.05
RETIRED_S_MAX = 30.0
"""How long to wait for the remaining voters to follow a change before reporting them as unavailable."""


@attrs.frozen
class MembershipPlan:
    """The target of a membership change.

    Attributes:
        gone: The nodes that the change removes.
        witnesses: New nodes that keep the log but no state.
        is_news: Whether the plan adds addresses to the log that the queried node knows only from its configuration.
        incarnations: The data directory ids of new nodes, in hex.
    """

    voters: tuple[str, ...]
    learners: tuple[str, ...]
    addresses: dict[str, str] = attrs.field(factory=dict)
    gone: tuple[str, ...] = ()
    witnesses: tuple[str, ...] = ()
    is_news: bool = False
    incarnations: dict[str, str] = attrs.field(factory=dict)

    def is_so(self, members: Members) -> bool:
        """Return whether ``members`` already is the planned membership, so that no change is needed."""
        is_same = {*self.voters} == {*members.voters} and {*self.learners} == {*members.learners}
        is_same &= {*self.witnesses} <= {*members.witnesses}
        return is_same and not self.is_news and self.addresses.items() <= dict(members.addresses).items()


type Planner = Callable[[Members], MembershipPlan]
"""A function that plans a change from the current members. It raises ``ConfigError`` for an invalid request."""


@attrs.frozen
class PlannedChange:
    """A planned membership change, with the members before and after it."""

    before: Members
    after: Members
    planned: MembershipPlan

    @property
    def wipeable(self) -> tuple[str, ...]:
        """The removed nodes whose data directories may be wiped.

        A removed node is omitted if another member now has its address.
        """
        before = self.before.addresses
        taken = {*self.after.addresses.values()}
        return tuple(name for name in self.planned.gone if before.get(name) and before[name] not in taken)


def seconds_left(deadline_s: float) -> float:
    """Return the seconds until ``deadline_s`` on the event loop's clock, or 0 if it has passed."""
    return max(0.0, deadline_s - anyio.current_time())


def is_lost_race(refused: Refused) -> bool:
    """Return whether a change was refused only because of a concurrent membership change."""
    return isinstance(refused, ChangeRefused) and refused.code in (Code.OTHER_VERSION.value, LOST_TO_ANOTHER)


async def submit_change(
    client: Client, plan: Planner, *, timeout_s: float, if_version: int | None = None, is_dry_run: bool = False
) -> PlannedChange:
    """Submit a membership change. After a concurrent change, plan again from the new members.

    Args:
        client: A client of the cluster.
        plan: Computes the target from the current members.
        timeout_s: The timeout for the whole call.
        if_version: Refuse, instead of planning again, unless the membership has this version.
        is_dry_run: Only check the change, and do not wait for transient refusals to pass.

    Raises:
        ConfigError: The request is invalid for the current members.
        ChangeRefused, OutcomeUnknown, Unavailable: As for ``Client.change_members``.
    """
    deadline_s = anyio.current_time() + timeout_s
    for left in reversed(range(ATTEMPTS_MAX)):
        before = await client.members(timeout=seconds_left(deadline_s))
        planned = plan(before)
        if planned.is_so(before):
            return PlannedChange(before, before, planned)
        try:
            after = await client.change_members(
                planned.voters,
                planned.learners,
                addresses=planned.addresses,
                incarnations=planned.incarnations,
                witnesses=planned.witnesses,
                if_version=if_version or before.version,
                is_dry_run=is_dry_run,
                timeout=min(1.0 if is_dry_run else math.inf, seconds_left(deadline_s)),
            )
        except ChangeRefused as refused:
            if if_version or not left or not is_lost_race(refused):
                raise
            await anyio.sleep(_POLL_INTERVAL_S)
        except OutcomeUnknown:  # planning again could apply the change twice, or undo a later one
            if if_version or (found := await _members_if_done(client, plan, deadline_s)) is None:
                raise
            return PlannedChange(before, found, planned)
        else:
            return PlannedChange(before, after, planned)
    raise AssertionError(ATTEMPTS_MAX)


async def _members_if_done(client: Client, plan: Planner, deadline_s: float) -> Members | None:
    """Return the members if they already satisfy ``plan``, or None if they do not or the leader does not answer."""
    try:
        members = await client.members(timeout=seconds_left(deadline_s))
        return members if plan(members).is_so(members) else None
    except Unavailable, Refused, ConfigError:
        return None


async def check_vacant(node: str, address: str, members: Members, *, timeout_s: float = math.inf) -> None:
    """Check that no other member answers at ``address``. Comparing addresses would miss two names of one host.

    Raises:
        Refused: Another member answers there.
        Unavailable: ``timeout_s`` passed before the check ended.
    """
    try:
        with anyio.fail_after(timeout_s):
            found = (await ask_status(address)).node
    except Unavailable:
        return
    except TimeoutError:
        raise Unavailable(
            f"timed out while checking that no other member answers at {address}; allow more time."
        ) from None
    if found != node and found in (*members.voters, *members.learners):
        raise Refused(f"member {found} already answers at {address}; give {node} an address of its own.")


async def foreign_address_warnings(client: Client, addresses: Iterable[str], *, timeout_s: float) -> list[str]:
    """Return a warning for each address at which a node of another cluster than the client's answers."""
    warnings = []
    for address in addresses:
        with suppress(ReplogError), anyio.move_on_after(timeout_s):
            there = await ask_status(address)
            own = await client.status()
            if there.cluster_id != own.cluster_id or there.genesis not in ("", own.genesis):
                warnings.append(
                    f"{there.node} of another cluster answers at {address}, so the members cannot connect there. "
                    "Stop that node, or correct the address with `replog member set-address`."
                )
    return warnings


async def wait_until_retired(client: Client, change: PlannedChange, *, timeout_s: float) -> None:
    """Wait until the removed nodes may be stopped and wiped (M9).

    Raises:
        OutcomeUnknown: The membership changed, but the remaining voters did not follow in time.
    """
    deadline_s = anyio.current_time() + min(timeout_s, RETIRED_S_MAX)
    version = change.after.version
    status: NodeStatus | None = None
    while True:
        status = await _leader_status(client, deadline_s) or status
        if status is not None and status.may_wipe_removed and status.membership_version >= version:
            return
        await anyio.sleep(min(_POLL_INTERVAL_S, seconds_left(deadline_s)))
        if not seconds_left(deadline_s):
            names = " and ".join(change.planned.gone)
            raise OutcomeUnknown.of_request(
                f"the removal was not confirmed in time: the membership changed to version {version}, but "
                f"{_missing(status)}. Keep {names} running until `replog status` reports that removed nodes may be "
                "stopped."
            )


def _missing(status: NodeStatus | None) -> str:
    """Describe, for an error message, which voters have not yet confirmed the membership change."""
    if status is not None:
        away = [name for name in status.voters if name not in status.witnesses and status.links.get(name)]
        if status.role == "leader" and status.witnesses and away:
            return f"{' and '.join(away)} has not followed the change; restart it or replace it too"
    return "no quorum has followed the change yet; `replog status` shows which nodes are down or behind"


async def _leader_status(client: Client, deadline_s: float) -> NodeStatus | None:
    try:
        await client.members(timeout=seconds_left(deadline_s))  # connects the client to the current leader
        return await client.status(timeout=seconds_left(deadline_s))
    except Unavailable:
        return None


# --- plans ---


def adding(node: str, address: str, *, is_witness: bool = False, label: str = "") -> Planner:
    """Plan to add a learner. If ``node`` is empty, use the learner at ``address`` or else the next free node id.

    A learner with a ``label`` is a placeholder: no directory has its id, and the node with that label replaces it.
    """
    placeholder = labelled_incarnation(label, secrets.token_bytes(RANDOM_BYTES)).hex()

    def plan(members: Members) -> MembershipPlan:
        known = [name for name in members.learners if members.addresses.get(name) == address]
        name = node or next(iter(known), members.next_node)
        there = members.addresses.get(name) or address
        if there != address:
            raise ConfigError(
                f"cannot add {name}: it is already a member, at {there}; `replog member set-address {name}={address}` "
                "moves it."
            )
        learners = members.learners if name in members.voters else (*members.learners, name)
        if label and (taken := without(labelled(members, label), name)):
            raise ConfigError(
                f"cannot add {label}: the member {taken[0]} has that label already. Start the node with that label; "
                "it joins without this command."
            )
        incarnations = {name: placeholder} if label and name not in members.addresses else {}
        witnesses = (name,) if is_witness else ()
        return MembershipPlan(members.voters, learners, {name: address}, witnesses=witnesses, incarnations=incarnations)

    return plan


def promoting(*nodes: str) -> Planner:
    """Plan to promote learners to voters."""

    def plan(members: Members) -> MembershipPlan:
        for node in nodes:
            _check_member(members, node)
        return MembershipPlan((*members.voters, *nodes), without(members.learners, *nodes))

    return plan


def removing(node: str) -> Planner:
    """Plan to remove a node permanently. If ``node`` is a label, remove every member that has it."""

    def plan(members: Members) -> MembershipPlan:
        gone: tuple[str, ...] = (node,)
        if not is_label(node):
            check_known(members, node)
        elif not (gone := labelled(members, node)):
            raise ConfigError(f"no member has the label {node}; `replog member list` shows whether it is already gone.")
        return MembershipPlan(without(members.voters, *gone), without(members.learners, *gone), gone=gone)

    return plan


def replacing(node: str, by: str) -> Planner:
    """Plan to replace ``node`` with the learner ``by`` in one change."""

    def plan(members: Members) -> MembershipPlan:
        check_known(members, node)
        _check_member(members, by)
        if node in (*members.voters, *members.learners):
            if by in (*members.voters, node):
                raise ConfigError(
                    f"{by} cannot replace {node}, because it is already a voter; name a learner, or only remove {node} "
                    f"(`replog member remove {node}`)."
                )
        elif by not in members.voters:
            raise ConfigError(
                f"{by} cannot replace {node}, which was already removed; `replog member promote {by}` adds it to the "
                "voters."
            )
        voters = (*without(members.voters, node), by)
        return MembershipPlan(voters, without(members.learners, node, by), gone=(node,))

    return plan


def moving(addresses: Mapping[str, str]) -> Planner:
    """Plan to change the addresses of members. Two members can swap addresses in one change."""

    def plan(members: Members) -> MembershipPlan:
        for node in addresses:
            _check_member(members, node)
        is_news = not addresses.keys() <= {*members.addressed}
        return MembershipPlan(members.voters, members.learners, dict(addresses), is_news=is_news)

    return plan


def labelled(members: Members, label: str) -> tuple[str, ...]:
    """Return the names of the members that have ``label``."""
    return tuple(
        name
        for name in (*members.voters, *members.learners)
        if has_label(label, bytes.fromhex(members.incarnations.get(name, "")), [members.addresses.get(name, "")])
    )


def _check_member(members: Members, node: str, advice: str = " Add a new node with `replog join` first.") -> None:
    if node not in (*members.voters, *members.learners):
        raise ConfigError(
            f"{node} is not a member; the members are {', '.join((*members.voters, *members.learners))}.{advice}"
        )


def check_known(members: Members, node: str) -> None:
    """Raise ``ConfigError`` if ``node`` was never a member. A node that was already removed passes."""
    if parse_node(node) >= parse_node(members.next_node):
        _check_member(members, node, advice="")


def without(names: Iterable[str], *gone: str) -> tuple[str, ...]:
    """Return ``names`` in their order, without those in ``gone``."""
    return tuple(name for name in names if name not in gone)
