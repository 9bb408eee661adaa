"""Join a running cluster: format a data directory for a new node and add that node as a learner.

Node ids are never reused, so the cluster assigns the next free one. The directory is formatted before the cluster
learns of it. A call that was killed between the two steps can be repeated with the same directory.

A node that cannot trust its log rejoins in the same way and keeps its state. It never returns under an id that has made
promises. One membership change removes the old id and adds the new one (``storage.datadir.rejoin`` has the steps on
disk). If too few of the other voters keep a state, the old id remains a voter until the new one replaces it. Until then
it counts as a node whose disk was lost.
"""

from pathlib import Path

import anyio
import attrs

from replog.client import Client, Members
from replog.client.members import members_of
from replog.errors import ChangeRefused, Refused
from replog.paxos.ballot import NodeId, node_name, parse_node
from replog.paxos.cluster_identity import Lineage
from replog.paxos.membership import Member, Membership
from replog.storage.datadir.cluster_fingerprint_file import note_genesis
from replog.storage.datadir.create import is_unused, undo_format
from replog.storage.datadir.inspection import read_genesis_of
from replog.storage.datadir.layout import IDENTITY_FILE, Identity, format_directory, formatting, read_identity
from replog.storage.datadir.rejoin import RejoiningDirectory
from replog.support.file_status import is_file
from replog.wire.status import NodeStatus

from .membership_changes import ATTEMPTS_MAX, check_vacant, is_lost_race, seconds_left, without


async def join_directory(
    client: Client, directory: Path, address: str, *, timeout_s: float = 10.0, is_witness: bool = False
) -> tuple[Identity, Members]:
    """Format ``directory`` for a new node, unless that was done before, and add the node to the cluster as a learner.

    Args:
        client: A client of the cluster to join.
        directory: Created if absent. It must be empty or formatted by an earlier call.
        address: The ``host:port`` at which peers and clients will reach the node.
        timeout_s: The timeout for the whole call.
        is_witness: Add a witness, which keeps the log but no state. A witness may vote and never leads.

    Raises:
        Refused: The directory is not empty, belongs to another cluster or to a voter at another address, another
            directory joined under its id, or another member answers at ``address``.
        ChangeRefused, OutcomeUnknown, Unavailable: As for ``Client.change_members``.
        StorageError: The directory cannot be written.
    """
    deadline_s = anyio.current_time() + timeout_s
    for left in reversed(range(ATTEMPTS_MAX)):
        members = await client.members(timeout=seconds_left(deadline_s))
        status = await client.status(timeout=seconds_left(deadline_s))
        identity, is_new = _formatted(directory, status, members)
        try:
            members = await _added(client, identity, address, members, deadline_s, is_witness=is_witness)
        except Refused as refused:
            if not is_lost_race(refused) or not left:
                if is_new:
                    undo_format(directory)
                raise
        else:
            with formatting(directory):
                note_genesis(directory, bytes.fromhex(status.genesis))
            return identity, members
    raise AssertionError(ATTEMPTS_MAX)


def check_cluster(directory: Path, owner: Identity, status: NodeStatus) -> None:
    """Raise ``Refused`` if a directory belongs to another cluster, even one with the same name.

    If such a node joined, the other cluster's chosen slots could replace this cluster's.
    """
    if owner.cluster.hex() != status.cluster_id:
        raise Refused(
            f"{directory} belongs to cluster {owner.cluster.hex()}, not {status.cluster_id}; use another directory."
        )
    own = Lineage.of(read_genesis_of(directory), owner.membership)
    theirs = Lineage.of(bytes.fromhex(status.genesis), membership_of(members_of(status)))
    if refusal := theirs.refusal_of(parse_node(status.node), owner.node, own):
        raise Refused(f"{directory} cannot join this cluster: {refusal}.")


def _formatted(directory: Path, status: NodeStatus, members: Members) -> tuple[Identity, bool]:
    """Return the directory's identity, and whether this call formatted it under the next free node id.

    A directory that has never run is formatted again if another directory has taken its id. Raises ``Refused`` if the
    directory belongs to another cluster.
    """
    found = read_identity(directory) if is_file(directory / IDENTITY_FILE) else None
    if found is not None:
        check_cluster(directory, found, status)
    if (found is None or _is_taken(found, members)) and is_unused(directory):
        undo_format(directory)
        found = None
    if found is not None:
        return found, False
    node = parse_node(members.next_node)
    cluster = bytes.fromhex(status.cluster_id)
    return format_directory(directory, node=node, cluster=cluster, membership=membership_of(members)), True


def membership_of(members: Members) -> Membership:
    """Return the initial membership of a joining node: the current members, which do not include that node yet."""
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
        if known not in ("", identity.incarnation.hex()):
            raise Refused(
                f"cannot join as {name}: that node id belongs to another data directory (directory id {known[:8]}); "
                "join with an empty directory to get a new id."
            )
        if is_witness != (name in members.witnesses):
            kind = "a witness" if name in members.witnesses else "a node with a state"
            raise Refused(
                f"cannot change the role of {name}, which already joined as {kind}; use an empty directory for a new "
                "node."
            )
        there = members.addresses.get(name) or address
        if name in members.voters and there != address:
            raise Refused(
                f"this directory belongs to the voter {name} at {there}. Use an empty directory for a new node, or "
                f"move {name} (`replog member set-address {name}={address}`)."
            )
        return members
    asked = attrs.evolve(members, learners=(*members.learners, name))
    return await _changed(client, identity, address, asked, deadline_s, is_witness=is_witness)


async def _changed(
    client: Client, identity: Identity, address: str, asked: Members, deadline_s: float, *, is_witness: bool
) -> Members:
    """Submit the membership change that adds this node as a learner, and return the new members.

    ``asked`` holds the target voters and learners and the current membership version.

    If the leader refuses because of a concurrent change, check whether the node was added anyway. A duplicated request
    followed by another change is refused although it took effect, and discarding the directory would then leave a
    member that can never start.
    """
    name = node_name(identity.node)
    incarnation = identity.incarnation.hex()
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
        if not is_lost_race(refused):
            raise
        members = await client.members(timeout=seconds_left(deadline_s))
        if members.incarnations.get(name) != incarnation:
            raise
        return members


@attrs.frozen(kw_only=True)
class Rejoined:
    """The result of ``rejoin_directory``.

    Attributes:
        identity: The directory's new node id and its cluster.
        members: The cluster's members after the change.
        was: The old node id, which is never used again.
        was_voter: Whether the old node was a voter. A second change promotes the new node after it has caught up, and
            removes the old id if that is still a voter.
    """

    identity: Identity
    members: Members
    was: str
    was_voter: bool


async def rejoin_directory(
    client: Client, directory: Path, address: str = "", *, timeout_s: float = 10.0, is_witness: bool = False
) -> Rejoined:
    """Give a stopped node's directory a new node id. The new node keeps the state and none of the old promises.

    Use this for a node that has stopped voting, whose log is corrupt, or whose directory is a copy of a lost one. After
    an interruption, call it again; until then no node starts from the directory.

    Args:
        client: A client of the cluster, whose other members keep running.
        directory: The stopped node's data directory.
        address: The ``host:port`` at which peers and clients will reach the node. If empty, the old address is kept.
        timeout_s: The timeout for the whole call.
        is_witness: Rejoin as a witness, which keeps the log but no state. A current witness always does.

    Raises:
        Refused: The directory is unformatted, in use, or from another cluster; its node runs elsewhere; its address is
            unknown; or another member answers at that address.
        ChangeRefused: The change was definitely not applied. The directory is unchanged.
        OutcomeUnknown, Unavailable: As for ``Client.change_members``.
        StorageError: The directory cannot be read or written.
    """
    deadline_s = anyio.current_time() + timeout_s
    with RejoiningDirectory(directory) as rejoining:
        for left in reversed(range(ATTEMPTS_MAX)):
            members, genesis = await _members_of(client, rejoining, deadline_s)
            if rejoining.becoming is None or _is_taken(rejoining.identity, members):
                rejoining.note(parse_node(members.next_node), membership_of(members))
            try:
                members = await _exchanged(client, rejoining, address, members, deadline_s, is_witness=is_witness)
                break
            except Refused as refused:
                rejoining.withdraw()
                if not is_lost_race(refused) or not left:
                    raise
        becoming = rejoining.becoming
        assert becoming is not None
        identity = rejoining.become(membership_of(members), genesis)
    return Rejoined(identity=identity, members=members, was=node_name(becoming.was), was_voter=becoming.was_voter)


async def _members_of(client: Client, rejoining: RejoiningDirectory, deadline_s: float) -> tuple[Members, bytes]:
    """Return the cluster's members and the fingerprint of its log's first batch (the genesis).

    Raises ``Refused`` if the rejoining directory belongs to another cluster, or if its node is still running.
    """
    members = await client.members(timeout=seconds_left(deadline_s))
    status = await client.status(timeout=seconds_left(deadline_s))
    check_cluster(rejoining.path, rejoining.owner, status)
    name = node_name(rejoining.owner.node)
    if rejoining.becoming is None and (status.node == name or status.links.get(name) == ""):
        raise Refused(
            f"cannot rejoin: {name} is running, so {rejoining.path} is a copy of its directory; stop {name} first to "
            "replace it."
        )
    return members, bytes.fromhex(status.genesis)


def _is_taken(identity: Identity, members: Members) -> bool:
    """Return whether this identity's node id now belongs to another directory or was removed."""
    name = node_name(identity.node)
    if name in (*members.voters, *members.learners):
        return members.incarnations.get(name) != identity.incarnation.hex()
    return identity.node < parse_node(members.next_node)


def _can_leave(voter: str, members: Members) -> bool:
    """Return whether ``voter`` can be removed now.

    More than half of the remaining voters must store the state, that is, must not be log-only witnesses (M10).
    """
    others = without(members.voters, voter)
    return sum(other in members.witnesses for other in others) < len(others) / 2


async def _exchanged(
    client: Client,
    rejoining: RejoiningDirectory,
    address: str,
    members: Members,
    deadline_s: float,
    *,
    is_witness: bool,
) -> Members:
    """Add the rejoining node's new id as a learner, and return the new members.

    The same change removes the old id, unless witnesses (voters that store the log but no state) would then make up
    half or more of the voters (M10).
    """
    becoming = rejoining.becoming
    identity = rejoining.identity
    assert becoming is not None
    name = node_name(identity.node)
    was = node_name(becoming.was)
    if name in (*members.voters, *members.learners):
        return members
    if members.incarnations.get(was, "") not in ("", becoming.was_incarnation.hex()):
        was = ""  # that id belongs to another directory, so do not remove it
    address = address or members.addresses.get(was, "")
    if not address:
        raise Refused(
            f"cannot rejoin {node_name(becoming.was)} as {name}: the cluster has no address for the old node; give "
            f"the address of {name} (`replog rejoin --address HOST:PORT`)."
        )
    await check_vacant(name, address, members, timeout_s=seconds_left(deadline_s))
    asked = attrs.evolve(
        members,
        voters=without(members.voters, was) if _can_leave(was, members) else members.voters,
        learners=(*without(members.learners, was), name),
    )
    is_witness = is_witness or was in members.witnesses
    return await _changed(client, identity, address, asked, deadline_s, is_witness=is_witness)
