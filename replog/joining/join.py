"""Joining a running cluster: a directory for a newcomer, and its place among the learners.

A name is never used twice, so the cluster says which one is free. The directory is formatted first, then the cluster is
told whose it is: whoever was killed between the two asks again and goes on with the same directory.

A node that can't trust its log joins anew in the same way, with the state that it has: in one change its old name
leaves and its new one comes (``storage.datadir.rejoin`` has the steps on the disk). Where too few of the other voters keep
the state, the old name stays a voter until the new one takes its place: nobody answers to it any more, as if its disk
were lost.

Never: come back under a name that has promised anything.
"""

from __future__ import annotations

from pathlib import Path

import anyio
import attrs

from replog.client import Client, Members
from replog.client.members import LOST_TO_ANOTHER, members_of
from replog.errors import ChangeRefused, Refused
from replog.paxos.ballot import NodeId, node_name, parse_node
from replog.paxos.cluster_identity import Lineage
from replog.paxos.effects import NoChangeCode as Code
from replog.paxos.membership import Member, Membership
from replog.storage.datadir.format import is_unused, unmake
from replog.storage.datadir.genesis import note_genesis
from replog.storage.datadir.inspection import read_genesis_of
from replog.storage.datadir.layout import IDENTITY_FILE, Identity, format_directory, formatting, read_identity
from replog.storage.datadir.rejoin import RejoiningDirectory
from replog.wire.status import NodeStatus

from .membership_changes import check_vacant, seconds_left

TRIES_MAX = 5
"""So often it is asked for anew because the members changed meanwhile."""


async def join_directory(
    client: Client, directory: Path, address: str, *, timeout_s: float = 10.0, is_witness: bool = False
) -> tuple[Identity, Members]:
    """Format ``directory`` for a new node of the client's cluster, if it is not, and add the node as a learner.

    Parameters
    ----------
    directory: made if absent; empty, or formatted by this function before.
    address: where the others and clients will reach it, ``host:port``.
    timeout_s: seconds for the whole call.
    is_witness: it keeps the log and no state: it may vote, and never leads.

    Raises
    ------
    Refused: the directory is not empty, or belongs to another cluster or to a voter that is elsewhere, another
        directory joined in its name, or another member answers at ``address``.
    ChangeRefused, OutcomeUnknown, Unavailable: as of ``Client.change_members``.
    StorageError: it can't be written.
    """
    deadline_s = anyio.current_time() + timeout_s
    for left in reversed(range(TRIES_MAX)):
        members = await client.members(timeout=seconds_left(deadline_s))
        status = await client.status(timeout=seconds_left(deadline_s))
        identity, is_new = _formatted(directory, status, members)
        try:
            members = await _added(client, identity, address, members, deadline_s, is_witness=is_witness)
        except Refused as refused:
            if not _is_lost(refused) or not left:
                if is_new:
                    unmake(directory)
                raise
        else:
            with formatting(directory):
                note_genesis(directory, bytes.fromhex(status.genesis))
            return identity, members
    raise AssertionError(TRIES_MAX)


def _is_lost(refused: Refused) -> bool:
    """Whether others changed the members meanwhile, and nothing else is wrong."""
    return isinstance(refused, ChangeRefused) and refused.code in (Code.OTHER_VERSION.value, LOST_TO_ANOTHER)


def check_cluster(directory: Path, owner: Identity, status: NodeStatus) -> None:
    """Raises ``Refused`` if a directory is another cluster's, if only of one with the same name.

    What that one had chosen would count for more than what this one has, and take its place.
    """
    if owner.cluster.hex() != status.cluster_id:
        raise Refused(
            f"{directory} belongs to cluster {owner.cluster.hex()}, not {status.cluster_id}; name another one."
        )
    own = Lineage.of(read_genesis_of(directory), owner.membership)
    theirs = Lineage.of(bytes.fromhex(status.genesis), _membership(members_of(status)))
    if refusal := theirs.refusal_of(parse_node(status.node), owner.node, own):
        raise Refused(f"{directory} must not come in here: {refusal}.")


def _formatted(directory: Path, status: NodeStatus, members: Members) -> tuple[Identity, bool]:
    """The directory's identity, and whether it was made now: under the next free name, if it had none.

    One that has never run gets a new name where another directory was quicker with its own, or has it all along.
    Raises ``Refused`` if it belongs to another cluster.
    """
    found = read_identity(directory) if (directory / IDENTITY_FILE).is_file() else None
    if found is not None:
        check_cluster(directory, found, status)
    if (found is None or _is_taken(found, members)) and is_unused(directory):
        unmake(directory)
        found = None
    if found is not None:
        return found, False
    node, cluster = parse_node(members.next_node), bytes.fromhex(status.cluster_id)
    return format_directory(directory, node=node, cluster=cluster, membership=_membership(members)), True


def _membership(members: Members) -> Membership:
    """What the newcomer begins with: the members as they are, itself not among them."""
    described = [
        Member(
            parse_node(name),
            members.addresses.get(name, ""),
            bytes.fromhex(members.incarnations.get(name, "")),
            name in members.witnesses,
        )
        for name in sorted((*members.voters, *members.learners), key=parse_node)
    ]
    return Membership(
        members.version,
        tuple(map(parse_node, members.voters)),
        tuple(map(parse_node, members.learners)),
        parse_node(members.next_node),
        tuple(member for member in described if member != Member(member.node)),
    )


async def _added(
    client: Client, identity: Identity, address: str, members: Members, deadline_s: float, *, is_witness: bool
) -> Members:
    name = node_name(NodeId(identity.node))
    await check_vacant(name, address, members, timeout_s=seconds_left(deadline_s))
    if name in (*members.voters, *members.learners):
        known = members.incarnations.get(name, "")
        if known and known != identity.incarnation.hex():
            raise Refused(f"{name} joined with another directory ({known[:8]}); format a new one: it gets a new name.")
        if is_witness != (name in members.witnesses):
            kept = "no state" if name in members.witnesses else "the state"
            raise Refused(f"{name} joined as one that keeps {kept}, and stays so; name an empty directory for another.")
        there = members.addresses.get(name) or address
        if name in members.voters and there != address:
            raise Refused(
                f"this is the directory of {name}, which votes and is reached at {there}: name an empty one for a new "
                f"node, or move {name} (replog member set-address {name}={address})."
            )
        return members
    asked = attrs.evolve(members, learners=(*members.learners, name))
    return await _changed(client, identity, address, asked, deadline_s, is_witness=is_witness)


async def _changed(
    client: Client, identity: Identity, address: str, asked: Members, deadline_s: float, *, is_witness: bool
) -> Members:
    """The members with a newcomer among the learners; ``asked``: voters and learners to be, with the version before.

    Where the change is said to be lost the members are looked at: a request that was heard twice, with another change
    after it, has been done, and whoever forgot the directory's name then could never bring it in.
    """
    name, incarnation = node_name(identity.node), identity.incarnation.hex()
    try:
        return await client.change_members(
            asked.voters,
            asked.learners,
            addresses={name: address},
            incarnations={name: incarnation},
            witnesses=[name] if is_witness else (),
            if_version=asked.version,
            timeout=seconds_left(deadline_s),
        )
    except ChangeRefused as refused:
        if not _is_lost(refused):
            raise
        members = await client.members(timeout=seconds_left(deadline_s))
        if members.incarnations.get(name) != incarnation:
            raise
        return members


@attrs.frozen(kw_only=True)
class Rejoined:
    """A directory that has become another node's.

    Parameters
    ----------
    identity: whose it is.
    members: those of the cluster since.
    was: the name under which its node was known before, and never will be again.
    was_voter: whether that one had a vote; the new one gets it when it has caught up, by another change. If the old
        name is among the voters still, it leaves by the same one.
    """

    identity: Identity
    members: Members
    was: str
    was_voter: bool


async def rejoin_directory(
    client: Client, directory: Path, address: str = "", *, timeout_s: float = 10.0, is_witness: bool = False
) -> Rejoined:
    """Make a stopped node's directory that of a new one, which keeps the state and none of the promises.

    For a node that abstains, whose log is damaged, or whose directory is a copy of one that is lost. Whoever was
    interrupted runs it again; until then no node starts from the directory.

    Parameters
    ----------
    client: of the cluster, whose other members go on.
    address: where the others and clients will reach it, ``host:port``; empty: where they reached the old one.
    timeout_s: seconds for the whole call.
    is_witness: the new one keeps the log and no state; so it does anyway where the old one is a witness still.

    Raises
    ------
    Refused: the directory is unformatted, in use, or another cluster's; its node runs elsewhere; nobody knows its
        address, or another member answers there.
    ChangeRefused: definitely not done; the directory is as it was.
    OutcomeUnknown, Unavailable: as of ``Client.change_members``.
    StorageError: it can't be read or written.
    """
    deadline_s = anyio.current_time() + timeout_s
    with RejoiningDirectory(directory) as place:
        for left in reversed(range(TRIES_MAX)):
            members, genesis = await _members_of(client, place, deadline_s)
            if place.becoming is None or _is_taken(place.identity, members):
                place.note(parse_node(members.next_node), _membership(members))
            try:
                members = await _exchanged(client, place, address, members, deadline_s, is_witness=is_witness)
                break
            except Refused as refused:
                place.withdraw()
                if not _is_lost(refused) or not left:
                    raise
        becoming = place.becoming
        assert becoming is not None
        identity = place.become(_membership(members), genesis)
    return Rejoined(identity=identity, members=members, was=node_name(becoming.was), was_voter=becoming.was_voter)


async def _members_of(client: Client, place: RejoiningDirectory, deadline_s: float) -> tuple[Members, bytes]:
    """Those of the cluster that the directory belongs to, and with which batch it began, if the client's node knows.

    Raises ``Refused`` if the client speaks to another one.
    """
    members = await client.members(timeout=seconds_left(deadline_s))
    status = await client.status(timeout=seconds_left(deadline_s))
    check_cluster(place.path, place.owner, status)
    name = node_name(place.owner.node)
    if place.becoming is None and (status.node == name or status.links.get(name) == ""):
        raise Refused(
            f"{name} runs, so {place.path} is a copy of its directory: stop it first if this one is to take its place."
        )
    return members, bytes.fromhex(status.genesis)


def _is_taken(identity: Identity, members: Members) -> bool:
    """Whether the name that was noted is another directory's by now, or was removed again."""
    name = node_name(identity.node)
    if name in (*members.voters, *members.learners):
        return members.incarnations.get(name) != identity.incarnation.hex()
    return identity.node < parse_node(members.next_node)


def _can_leave(voter: str, members: Members) -> bool:
    """Whether more than half of the other voters keep the state (M10)."""
    others = [other for other in members.voters if other != voter]
    return sum(other in members.witnesses for other in others) < len(others) / 2


async def _exchanged(
    client: Client, place: RejoiningDirectory, address: str, members: Members, deadline_s: float, *, is_witness: bool
) -> Members:
    """The members with the new name among the learners, and without the old one if the others can do without it."""
    becoming, identity = place.becoming, place.identity
    assert becoming is not None
    name, was = node_name(identity.node), node_name(becoming.was)
    if name in (*members.voters, *members.learners):
        return members
    if members.incarnations.get(was, "") not in ("", becoming.was_incarnation.hex()):
        was = ""  # another directory has that name: this one never counted
    address = address or members.addresses.get(was, "")
    if not address:
        raise Refused(f"the members know no address of {node_name(becoming.was)}: say where {name} is to be reached.")
    await check_vacant(name, address, members, timeout_s=seconds_left(deadline_s))
    asked = attrs.evolve(
        members,
        voters=tuple(voter for voter in members.voters if voter != was or not _can_leave(was, members)),
        learners=(*(learner for learner in members.learners if learner != was), name),
    )
    is_witness = is_witness or was in members.witnesses
    return await _changed(client, identity, address, asked, deadline_s, is_witness=is_witness)
