"""``replog init``: format the data directory of a founding node.

A node never formats its directory on startup. A node that lost its disk must not return under its old name, because it
has forgotten its promises and votes (P9).
"""

from __future__ import annotations

import secrets
import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from cyclopts import Parameter

from replog.cli_kit.options import AsJson
from replog.cli_kit.printing import done, note, print_json, print_text, warn
from replog.errors import ConfigError
from replog.paxos.ballot import NodeId, node_name, parse_node
from replog.wire.addresses import check_member_address

if TYPE_CHECKING:
    from replog.storage.datadir.layout import Identity


def init(
    directory: Path,
    /,
    *,
    node: Annotated[str, Parameter(metavar="NODE")],
    member: Annotated[list[str], Parameter(negative=(), metavar="NODE=HOST:PORT")],
    cluster: Annotated[str | None, Parameter(metavar="NAME")] = None,
    json: AsJson = False,
) -> None:
    """Format a node's data directory for a new cluster, and print its identity.

    Run this once for each node, with the same members and the same cluster. To add a node to an existing cluster, or to
    replace a lost disk, use `replog join` instead.

    The directory keeps the addresses in members.toml, so `replog serve` needs no configuration file.

    Example: `replog init data --node n1 --member n1=10.0.0.1:7101 --cluster prod`

    Args:
        directory: The data directory. It must be empty or absent, and only its owner gets access.
        node: The node that this directory is for, like n1.
        member: A voter of the cluster. Repeat for every node, including this one.
        cluster: The cluster's name or its 32 hex digits, the same on every node. Defaults to a random id.
    """
    members = parse_members(member)
    number = node_option(node)
    if number not in members:
        raise ConfigError(
            f"node {node_name(number)} is not among the members {_names(members)}; "
            f"add --member {node_name(number)}=host:port."
        )
    from replog.paxos.membership import Membership
    from replog.storage.datadir.create import CLUSTER_BYTES, FOUNDING_VERSION, cluster_bytes
    from replog.storage.datadir.layout import format_directory
    from replog.storage.datadir.ownership import ownership_warnings

    warn(*ownership_warnings(directory))
    cluster_id = cluster_bytes(cluster) if cluster is not None else secrets.token_bytes(CLUSTER_BYTES)
    membership = Membership(version=1, voters=tuple(members))
    identity = format_directory(
        directory,
        node=number,
        cluster=cluster_id,
        membership=membership,
        founding_version=FOUNDING_VERSION,
        addresses=members,
    )
    with done():
        if json:
            print_json(_fields(directory, identity, members))
        else:
            _print_identity(directory, identity, members)


def node_option(text: str) -> NodeId:
    """Parse a node name given on the command line. Raise ``ConfigError`` if it is invalid."""
    try:
        return parse_node(text)
    except ValueError as error:
        raise ConfigError(str(error)) from None


def parse_members(texts: list[str]) -> dict[NodeId, str]:
    """Parse ``n1=host:port`` arguments, sorted by node. Raise ``ConfigError`` for an invalid or duplicate one."""
    members: dict[NodeId, str] = {}
    for text in texts:
        name, equals, address = text.partition("=")
        if not equals:
            raise ConfigError(f"member {text!r} is not node=host:port, like n1=10.0.0.1:7101.")
        node = node_option(name)
        if node in members:
            raise ConfigError(
                f"member {node_name(node)} is given twice: {members[node]} and {address}; name each node once."
            )
        try:
            members[node] = check_member_address(address)
        except ValueError as error:
            raise ConfigError(f"member {node_name(node)}: {error}") from None
        if list(members.values()).count(address) > 1:
            raise ConfigError(
                f"duplicate address for member {node_name(node)}: another member also has {address}; give each node "
                "its own address."
            )
    return dict(sorted(members.items()))


def keep_addresses(directory: Path, members: dict[NodeId, str]) -> None:
    """Store the default of ``members`` in a formatted directory. It is optional, so a failure is a note."""
    from replog.storage.datadir.members_file import MEMBERS_FILE, write_members_file

    try:
        write_members_file(directory, members)
    except OSError as error:
        note(f"{directory / MEMBERS_FILE} can't be written: {error.strerror}; set members in the node's configuration.")


def _names(members: dict[NodeId, str]) -> str:
    return ", ".join(map(node_name, members))


def _fields(directory: Path, identity: Identity, members: dict[NodeId, str]) -> dict[str, object]:
    return {
        "directory": str(directory),
        "cluster_id": identity.cluster,
        "node": node_name(identity.node),
        "incarnation": identity.incarnation,
        "members": {node_name(node): address for node, address in members.items()},
    }


def _print_identity(directory: Path, identity: Identity, members: dict[NodeId, str]) -> None:
    print_text(f"formatted    {directory}")
    print_text(f"cluster      {identity.cluster.hex()}")
    print_text(f"node         n{identity.node} of {_names(members)}")
    print_text(f"incarnation  {identity.incarnation.hex()}")
    others = [node for node in members if node != identity.node]
    if others:
        note(("next:", "bold"), f"  for each node that is not formatted yet: {_command_for(identity, members)}")
    serve = shlex.join(["replog", "serve", "--data-dir", str(directory), "--state-machine", "MODULE:CLASS"])
    note(("then:" if others else "next:", "bold"), f"  {serve}")
    note("       or start your own program, if it embeds the replica")


def _command_for(identity: Identity, members: dict[NodeId, str]) -> str:
    """Return the ``replog init`` command for another node, with the same members and cluster id.

    It names no node, because any of the others may be formatted already.
    """
    words = ["replog", "init", "DIR", "--node", "NODE"]
    for other, address in members.items():
        words += ["--member", f"{node_name(other)}={address}"]
    return shlex.join([*words, "--cluster", identity.cluster.hex()])
