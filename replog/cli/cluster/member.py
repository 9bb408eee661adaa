"""``replog member``: show who belongs to a cluster, and change it while it runs.

Asking for what is so already is a success: a command that was killed is given again. What is asked for, and what is
done when two people ask at once, is ``replog.joining.membership_changes``.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Annotated

import attrs
from cyclopts import Parameter

from replog.cli.support.catch_up_wait import CATCH_UP_S, LOOK_S, Deadline, ask_members, look_timeout_s, wait_until_near
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout, WholeNumber
from replog.cli_kit.printing import done, note, print_json, print_text
from replog.errors import ConfigError, Refused, ReplogError, Unavailable
from replog.joining.membership_changes import (
    Change,
    Planner,
    adding,
    carry_out,
    check_vacant,
    moving,
    promoting,
    removing,
    replacing,
    wait_until_retired,
)
from replog.paxos.ballot import node_name, parse_node
from replog.wire.addresses import check_member_address

if TYPE_CHECKING:
    from replog.client import Client, Members
    from replog.client.admin.cluster_report import ClusterReport, MemberReport

DryRun = Annotated[
    bool,
    Parameter(
        name="--dry-run",
        negative=(),
        show_default=False,
        help="Change nothing: say whether it would be refused, what the quorum would be, and what survives.",
    ),
]
IfVersion = Annotated[
    WholeNumber | None,
    Parameter(name="--if-version", metavar="VERSION", help="Refuse unless the members have this version."),
]

CHANGE_S = 30.0

# --- the commands ---


def list_members(*, endpoints: Endpoints = DEV_ENDPOINTS, timeout: Timeout = 5.0, json: AsJson = False) -> None:
    """Show who belongs to the cluster, as its log says it: version, roles, addresses, and who abstains."""
    import trio

    from replog.client.admin.status_poll import survey

    async def look() -> tuple[Members, ClusterReport]:
        deadline = Deadline.in_seconds(timeout)
        report = await survey(endpoints, timeout_s=timeout / 4)  # a survey may ask a hanging node twice
        async with _client(endpoints) as client:
            members = await client.members(is_stale=True, timeout=deadline.left_s)
            try:
                members = await client.members(timeout=deadline.left_s)
            except Unavailable:
                note("nobody leads, so this may be out of date")
        return members, report

    members, report = trio.run(look)
    if json:
        print_json(_fields(members) | _seen_fields(report))
    else:
        _print_members(members, report)


def add(
    member: Annotated[str, Parameter(metavar="[NODE=]HOST:PORT")],
    /,
    *,
    witness: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    dry_run: DryRun = False,
    if_version: IfVersion = None,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = CHANGE_S,
    json: AsJson = False,
) -> None:
    """Let a node follow without a vote: it fetches the state, and `replog member promote` lets it vote.

    Parameters
    ----------
    member
        Where it is reached, and its name; the next one that is free if left out.
    witness
        Let it keep the log and no state: it may vote, and never leads.
    """
    _run(
        adding(*_named_address(member), is_witness=witness),
        endpoints,
        timeout,
        if_version,
        is_dry_run=dry_run,
        is_json=json,
    )


def promote(
    *nodes: Annotated[str, Parameter(metavar="NODE")],
    dry_run: DryRun = False,
    if_version: IfVersion = None,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = CATCH_UP_S,
    json: AsJson = False,
) -> None:
    """Let learners vote, all in one step; wait until they have caught up.

    Parameters
    ----------
    nodes
        Which ones, like n4.
    """
    names = tuple(map(_node, nodes))
    if not names:
        raise ConfigError("who is to vote? Name a learner, like n4; replog member list shows them.")
    _run(promoting(*names), endpoints, timeout, if_version, is_dry_run=dry_run, is_json=json, awaited=names)


def remove(
    node: Annotated[str, Parameter(metavar="NODE")],
    /,
    *,
    dry_run: DryRun = False,
    if_version: IfVersion = None,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = CHANGE_S,
    json: AsJson = False,
) -> None:
    """Take a node out, for good, and wait until it may be stopped and wiped.

    Parameters
    ----------
    node
        Which one, like n3; its name is never used again.
    """
    _run(removing(_node(node)), endpoints, timeout, if_version, is_dry_run=dry_run, is_json=json)


def replace(
    node: Annotated[str, Parameter(metavar="NODE")],
    by: Annotated[str, Parameter(metavar="NODE")],
    /,
    *,
    dry_run: DryRun = False,
    if_version: IfVersion = None,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = CATCH_UP_S,
    json: AsJson = False,
) -> None:
    """Let a learner vote in the place of a node, in one step; wait until it has caught up.

    Parameters
    ----------
    node
        Who goes, for good, like n3; it may be dead.
    by
        The learner that takes its place, like n4; `replog join` or `replog member add` made it one.
    """
    new = _node(by)
    _run(replacing(_node(node), new), endpoints, timeout, if_version, is_dry_run=dry_run, is_json=json, awaited=(new,))


def set_address(
    *members: Annotated[str, Parameter(metavar="NODE=HOST:PORT")],
    unchecked: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    dry_run: DryRun = False,
    if_version: IfVersion = None,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = CHANGE_S,
    json: AsJson = False,
) -> None:
    """Say where members are reached from now on, all in one step; nodes and clients go there.

    Start each there first: with an address where it does not answer nobody would find it.

    Parameters
    ----------
    members
        Who, and where, like n2=10.0.0.9:7101.
    unchecked
        Don't ask whether it answers there: this machine may be the only one that can't reach it.
    """
    addresses = dict(map(_named_address, members))
    if not addresses:
        raise ConfigError("who has moved, and where to? Write n2=10.0.0.9:7101.")
    if "" in addresses:
        raise ConfigError(f"whose address is {addresses['']}? Write n2={addresses['']}.")
    checked = {} if unchecked or dry_run else addresses
    _run(moving(addresses), endpoints, timeout, if_version, is_dry_run=dry_run, is_json=json, checked=checked)


async def _check_answers(name: str, address: str, deadline: Deadline) -> None:
    from replog.client import ask_status

    try:
        found = (await ask_status(address, timeout=min(LOOK_S, deadline.left_s))).node
        why_not = "" if found == name else f"{found} answers at {address}."
    except ReplogError as error:
        why_not = str(error)
    if why_not:
        raise Refused(
            f"{name} does not answer at {address}: {why_not} Start it there first, with this address in its own "
            "configuration; or say --unchecked, if only this machine can't reach it."
        )


def wait(
    node: Annotated[str, Parameter(metavar="NODE")],
    /,
    *,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = CATCH_UP_S,
    json: AsJson = False,
) -> None:
    """Wait until a member has caught up, and say how far it is.

    Parameters
    ----------
    node
        Which one, like n4.
    """
    import trio

    from replog.client.admin.status_poll import survey

    name = _node(node)

    async def look() -> MemberReport:
        deadline = Deadline.in_seconds(timeout)
        report = await survey(endpoints, timeout_s=look_timeout_s(timeout))
        if report.leader and name not in (*report.membership.voters, *report.membership.learners):
            raise Refused(f"{name} is no member, so there is nothing to wait for; `replog member list` shows who is.")
        return await wait_until_near(name, endpoints, deadline.left_s)

    seen = trio.run(look)
    with done():
        if json:
            print_json({"node": name, "applied_through": seen.applied_through})
        else:
            print_text(f"{name} has caught up, through slot {seen.applied_through:,}")


# --- what they share ---


def _client(endpoints: tuple[str, ...]) -> AbstractAsyncContextManager[Client]:
    from replog.client import connect

    return connect(endpoints, name="replog member")


def _run(
    plan: Planner,
    endpoints: tuple[str, ...],
    timeout_s: float,
    if_version: int | None,
    *,
    is_dry_run: bool,
    is_json: bool,
    awaited: tuple[str, ...] = (),
    checked: Mapping[str, str] = {},
) -> None:
    """Ask for the planned change; print what came of it.

    The nodes in ``awaited`` must catch up first. The nodes in ``checked`` must answer at the given addresses.
    """
    import trio

    if if_version is not None and if_version < 1:
        raise ConfigError(f"--if-version {if_version} is none; versions count from 1, and replog member list shows it.")

    async def change() -> Change:
        deadline = Deadline.in_seconds(timeout_s)
        for node, address in checked.items():
            await _check_answers(node, address, deadline)
        async with _client(endpoints) as client:
            members = await ask_members(client, deadline)
            for node, address in plan(members).addresses.items():  # what can't be meant is said before any wait
                if node not in members.addresses:
                    await check_vacant(node, address, members, timeout_s=deadline.left_s)
            for newcomer in () if is_dry_run else awaited:
                await wait_until_near(newcomer, endpoints, deadline.left_s)
            changed = await carry_out(
                client, plan, timeout_s=deadline.left_s, if_version=if_version, is_dry_run=is_dry_run
            )
            if changed.planned.gone and not is_dry_run:
                await wait_until_retired(client, changed, timeout_s=deadline.left_s)
        return changed

    changed = trio.run(change)
    with done():
        print_change(changed, is_dry_run=is_dry_run, is_json=is_json)


# --- words ---


def _node(text: str) -> str:
    try:
        return node_name(parse_node(text))
    except ValueError as error:
        raise ConfigError(str(error)) from None


def _named_address(text: str) -> tuple[str, str]:
    name, equals, address = text.rpartition("=")
    try:
        return (_node(name) if equals else ""), check_member_address(address)
    except ValueError as error:
        raise ConfigError(str(error)) from None


def _fields(members: Members) -> dict[str, object]:
    return attrs.asdict(members) | {
        "quorum": members.quorum_count,
        "failures_survived": members.failures_survived,
    }


def _seen_fields(report: ClusterReport) -> dict[str, object]:
    """What the nodes say beside the log; of a member that nobody knows there is nothing."""
    from replog.cli.support.cluster_view import shown_fields

    return {
        "nodes": {member.node: shown_fields(member, report) for member in report.members if member.belongs},
        "removed": report.membership.removed,
        "may_wipe_removed": report.membership.may_wipe_removed,
    }


def summary(members: Members) -> str:
    """Who votes, what makes a quorum of them, and how many may be lost."""
    voters, learners = ", ".join(members.voters), ", ".join(members.learners)
    survives = f"{members.failures_survived} may be lost" if members.failures_survived else "none may be lost"
    told = f"voters {voters} (quorum {members.quorum_count}, {survives})"
    told = f"{told}, learners {learners}" if learners else told
    return f"{told}, witnesses {', '.join(members.witnesses)}" if members.witnesses else told


def role_of(name: str, members: Members) -> str:
    """What a member is, in a word or two."""
    role = "voter" if name in members.voters else "learner"
    if name not in members.witnesses:
        return role
    return "witness" if role == "voter" else "witness, no vote yet"


def advise(members: Members) -> None:
    """Say what an even number of voters is worth."""
    count = len(members.voters)
    if count == 2:
        note("with two voters the loss of either stops writes: let a third one join.")
    elif count % 2 == 0:
        note(f"{count} voters survive no more losses than {count - 1}: let another one join, or remove one.")


def _print_members(members: Members, report: ClusterReport) -> None:
    from replog.cli.support.cluster_view import NOTHING, lag_text, removed_text, state_text
    from replog.cli_kit.printing import new_table, print_table

    print_text(f"version {members.version}: {summary(members)}")
    table = new_table("NODE", "ROLE", "ADDRESS", "STATE", "BEHIND", right=["BEHIND"], whole=["ADDRESS"])
    seen = {member.node: member for member in report.members if member.belongs}
    for name in sorted((*members.voters, *members.learners), key=parse_node):
        found = seen.get(name)
        state, behind = (state_text(found, report), lag_text(found, report)) if found else ("nobody knows it", NOTHING)
        table.add_row(name, role_of(name, members), members.addresses.get(name, "") or NOTHING, state, behind)
    print_table(table)
    if report.membership.removed:
        print_text(removed_text(report.membership))


def print_change(change: Change, *, is_dry_run: bool = False, is_json: bool = False) -> None:
    """What came of a change, or would come of it."""
    before, after, planned = change.before, change.after, change.planned
    would_be = attrs.evolve(
        after,
        version=before.version + 1,
        voters=tuple(sorted(set(planned.voters), key=parse_node)),
        learners=tuple(planned.learners),
    )
    if is_json:
        told = {"is_dry_run": True, **_fields(would_be)} if is_dry_run else _fields(after)
        print_json(told | {"version_before": before.version, "gone": list(planned.gone)})
    elif is_dry_run:
        print_text(f"would be version {would_be.version}: {summary(would_be)}")
        print_text(f"nothing was changed, it is version {before.version}: {summary(before)}")
    else:
        print_text(f"version {after.version}: {summary(after)}")
        for name in change.wipeable:
            print_text(f"{name} may be stopped and wiped.")
        if set(after.voters) != set(before.voters):
            advise(after)
