"""``replog join`` and ``replog rejoin``: a node for a running cluster, from its directory to its vote.

Every step stands in a directory or in the log before the next begins: the directory's identity, the learner, the voter.
So whoever was interrupted gives the same command again, and it goes on where it was.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import attrs
from cyclopts import Parameter

from replog.cli.support.catch_up_wait import ASK_S, CATCH_UP_S, Deadline, ask_members, wait_until_near
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli_kit.printing import done, note, print_json, print_text
from replog.cli_kit.runner import cause_of
from replog.errors import ConfigError, ReplogError, Unavailable
from replog.paxos.ballot import NodeId, node_name, parse_node
from replog.wire.addresses import check_member_address

if TYPE_CHECKING:
    from replog.client import Client, Members
    from replog.storage.datadir.layout import Identity
    from replog.wire.status import NodeStatus

GOES_ON = "the same command goes on where this one was."


def join(
    directory: Path,
    /,
    *,
    address: Annotated[str, Parameter(metavar="HOST:PORT")],
    replace: Annotated[str, Parameter(metavar="NODE")] = "",
    learner: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    witness: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = CATCH_UP_S,
    json: AsJson = False,
) -> None:
    """Add a node to a running cluster: format its directory, wait until it has caught up, and let it vote.

    Start the node with `replog serve` when this command says so; it waits for that. Given again after an interruption
    it goes on where it was.

    Parameters
    ----------
    directory
        Made if absent, readable by its owner only.
    address
        Where the others and clients will reach it.
    replace
        It takes the place of this node, in one step: one that is dead, or that may go.
    learner
        Let it follow without a vote, and don't wait; `replog member promote` lets it vote.
    witness
        Let it keep the log and no state: it votes and never leads, and its disk may be small.
    """
    import trio

    _check_address(address)
    try:
        replaced = node_name(parse_node(replace)) if replace else ""
    except ValueError as error:
        raise ConfigError(str(error)) from None
    if learner and replaced:
        raise ConfigError(f"--learner and --replace {replaced}: without a vote it takes nobody's place; leave one out.")
    wanted = _Wanted(directory, address, endpoints, timeout, replaced, witness)
    with _resumable():
        joined = trio.run(_join, wanted, learner)
    with done():
        _print(joined, directory, is_json=json)


def rejoin(
    directory: Path,
    /,
    *,
    address: Annotated[str, Parameter(metavar="HOST:PORT")] = "",
    learner: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    witness: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = CATCH_UP_S,
    json: AsJson = False,
) -> None:
    """Bring back a node that can't trust its log, under a new name and with the state that it has.

    For a node that abstains, whose log is damaged, or whose directory is a copy of one that is lost. Stop it first, and
    start it again when this command says so; it waits for that, and lets the node vote when it has caught up. Given
    again after an interruption it goes on where it was.

    Parameters
    ----------
    directory
        The node's own.
    address
        Where the others and clients will reach it, if that is another place than before.
    learner
        Let it follow without a vote, and don't wait.
    witness
        Let it keep the log and no state, as a witness does that was removed; one that was not stays what it is.
    """
    import trio

    if address:
        _check_address(address)
    wanted = _Wanted(directory, address, endpoints, timeout, is_witness=witness)
    with _resumable(), _needing_a_quorum():
        joined = trio.run(_rejoin, wanted, learner)
    with done():
        _print(joined, directory, is_json=json)


def _check_address(address: str) -> None:
    try:
        check_member_address(address)
    except ValueError as error:
        raise ConfigError(str(error)) from None


@contextmanager
def _resumable() -> Iterator[None]:
    """Whoever interrupts it, wherever that struck, hears how to go on."""
    try:
        yield
    except BaseException as error:
        if isinstance(cause_of(error), KeyboardInterrupt):
            note(GOES_ON)
        raise


@contextmanager
def _needing_a_quorum() -> Iterator[None]:
    """Who gets no answer hears what else there is: perhaps the others have lost their votes, too."""
    try:
        yield
    except Unavailable as error:
        error.add_note(
            "it takes a quorum of the other nodes: start them. If their disks are lost or were set back, too, see "
            "`replog recover survey`."
        )
        raise


@contextmanager
def _undoable(joined: _Joined) -> Iterator[None]:
    """Whoever gives up hears that the newcomer stays among the members, and how it is taken out again."""
    left = f"{joined.name} stays a learner; `replog member remove {joined.name}` takes it out again."
    try:
        yield
    except BaseException as error:
        if joined.name in joined.members.learners:
            if isinstance(error, ReplogError):
                error.add_note(f"{GOES_ON}\n{left}")
            else:  # an interruption, or what is cancelled by it
                note(left)
        raise


@attrs.frozen
class _Wanted:
    """What was asked for."""

    directory: Path
    address: str
    endpoints: tuple[str, ...]
    timeout_s: float
    replaced: str = ""
    is_witness: bool = False


@attrs.frozen
class _Joined:
    """The newcomer, and who belongs since; ``gone``: who may be stopped and wiped."""

    identity: Identity
    members: Members
    gone: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return node_name(NodeId(self.identity.node))


async def _join(wanted: _Wanted, is_learner: bool) -> _Joined:
    from replog.client import connect
    from replog.joining import join_directory
    from replog.joining.membership_changes import carry_out, moving

    deadline = Deadline.in_seconds(wanted.timeout_s)
    async with connect(wanted.endpoints, name="replog join") as client:
        members = await ask_members(client, deadline)
        if wanted.replaced:
            _check_replaced(members, wanted)
        found = await join_directory(
            client, wanted.directory, wanted.address, timeout_s=deadline.left_s, is_witness=wanted.is_witness
        )
        joined = _Joined(*found)
        there = await carry_out(client, moving({joined.name: wanted.address}), timeout_s=deadline.left_s)
        joined = attrs.evolve(joined, members=there.after)  # given again, the address may be another one
        if not await _answers(joined, deadline):
            _say_how_to_start(joined, wanted.directory)
        return joined if is_learner else await _let_vote(client, joined, wanted, deadline)


def _check_replaced(members: Members, wanted: _Wanted) -> None:
    """Before anything is made: who is gone leaves no place, unless it is this directory's node that has it."""
    from replog.joining.membership_changes import check_known
    from replog.storage.datadir.layout import IDENTITY_FILE, read_identity

    check_known(members, wanted.replaced)
    if wanted.replaced in (*members.voters, *members.learners):
        return
    identity = read_identity(wanted.directory) if (wanted.directory / IDENTITY_FILE).is_file() else None
    if identity is None or node_name(identity.node) not in members.voters:
        raise ConfigError(
            f"{wanted.replaced} is no member any more, so nobody can take its place; without --replace the new node "
            "votes beside the others."
        )


async def _rejoin(wanted: _Wanted, is_learner: bool) -> _Joined:
    from replog.client import connect
    from replog.client.admin.status_poll import look
    from replog.joining import rejoin_directory
    from replog.storage.datadir.layout import REJOIN_FILE

    deadline = Deadline.in_seconds(wanted.timeout_s)
    async with connect(wanted.endpoints, name="replog rejoin") as client:
        members = await ask_members(client, deadline)
        sight = await look(wanted.endpoints, timeout_s=min(ASK_S, deadline.left_s / 3))
        status = await client.status(timeout=deadline.left_s)
        joined = _sound_member(wanted.directory, members, status, sight.statuses.values())
        if joined is not None:
            note(f"{joined.name} can trust its log and keeps its name.")
            was = _predecessor(joined)
        else:
            if _is_encrypted() and not (wanted.directory / REJOIN_FILE).exists():  # else it was said, and has a name
                _say_certificate(members.next_node)
            found = await rejoin_directory(
                client, wanted.directory, wanted.address, timeout_s=deadline.left_s, is_witness=wanted.is_witness
            )
            joined = _Joined(found.identity, found.members)
            is_learner = is_learner or not found.was_voter
            was = found.was if found.was in found.members.voters else ""
            note(f"{joined.name} is what {found.was} was, and goes on where that stood.")
        if not await _answers(joined, deadline):
            own = f" and {joined.name}'s certificate under [tls]" if _is_encrypted() else ""
            note(f"Start it, with the configuration file that it had{own}; its name is {joined.name}.")
        if is_learner:
            return joined
        voting = await _let_vote(client, joined, attrs.evolve(wanted, replaced=was), deadline)
        return attrs.evolve(voting, gone=())  # what it was has left no directory that may be wiped


def _predecessor(joined: _Joined) -> str:
    """Whose place a learner takes: the voter at its own address, where another node was before, or itself."""
    members = joined.members
    address = members.addresses.get(joined.name, "") if joined.name in members.learners else ""
    return next((voter for voter in members.voters if address and members.addresses.get(voter) == address), "")


def _sound_member(
    directory: Path, members: Members, status: NodeStatus, others: Collection[NodeStatus]
) -> _Joined | None:
    """The member whose directory this is, if it can trust its log: whoever asks was interrupted before, or errs.

    One that has less than others heard of it was set back, and one that they don't let in was formatted anew, which
    nothing in it shows. Raises ``Refused`` if it is left of another cluster: its node would be refused for good.
    """
    from replog.client.admin.status_poll import is_let_in
    from replog.joining import check_cluster
    from replog.storage.datadir.inspection import inspect, is_sound
    from replog.storage.datadir.layout import read_identity

    identity = read_identity(directory) if is_sound(directory) else None
    if identity is None:
        return None
    check_cluster(directory, identity, status)
    joined, log = _Joined(identity, members), inspect(directory, range(0)).log
    heard = max((status.heard.get(joined.name, 0) for status in others), default=0)
    if max(log.last_slot or 0, log.chosen_through) < heard:
        return None
    is_its_own = is_let_in(joined.name, identity.incarnation.hex(), others)
    return joined if is_its_own and joined.name in (*members.learners, *members.voters) else None


async def _let_vote(client: Client, joined: _Joined, wanted: _Wanted, deadline: Deadline) -> _Joined:
    """When it has caught up; in the place of another, if that was asked for."""
    from replog.joining.membership_changes import carry_out, promoting, replacing, wait_until_retired

    name, replaced = joined.name, wanted.replaced
    with _undoable(joined):
        await wait_until_near(name, wanted.endpoints, deadline.left_s)
        if name in joined.members.voters and not replaced:
            return joined
        plan = replacing(replaced, name) if replaced else promoting(name)
        change = await carry_out(client, plan, timeout_s=deadline.left_s)
    if change.planned.gone:
        await wait_until_retired(client, change, timeout_s=deadline.left_s)
    return attrs.evolve(joined, members=change.after, gone=change.wipeable)


async def _answers(joined: _Joined, deadline: Deadline) -> bool:
    """Whether it runs already."""
    from replog.client import ask_status

    address = joined.members.addresses.get(joined.name, "")
    try:
        status = await ask_status(address, timeout=min(1.0, deadline.left_s / 2))
        return status.incarnation == joined.identity.incarnation.hex()
    except Unavailable:
        return False


def _is_encrypted() -> bool:
    """Whether the cluster is spoken to over TLS, so that a node has to prove its name."""
    from replog.net.tls.credentials import credentials_of

    return credentials_of(None) is not None


def _say_certificate(name: str) -> None:
    """Early: the authority's key is on another machine."""
    note(f"{name} needs a certificate: `replog cert node DIR {name}` where the authority is; copy DIR/{name}.")


def _say_how_to_start(joined: _Joined, directory: Path) -> None:
    """A file that can be copied; of the settings it lacks only the state machine, which the cluster does not know."""
    from json import dumps

    from replog.net.tls.credentials import FOLDER_FILES

    from .member import role_of

    members = joined.members
    role = role_of(joined.name, members)
    addresses = {name: members.addresses.get(name, "") for name in (*members.voters, joined.name)}
    note(f"{joined.name} belongs to the cluster now, as a {role}. Start it here, in another terminal or as a service:")
    note(("  replog serve --config replica.toml", "bold"))
    note("with this in replica.toml, beside the settings that the other nodes have:")
    note(f"  data_dir = {dumps(str(directory.resolve()), ensure_ascii=False)}")
    note('  state_machine = "module:Class"   # the one that the others run')
    note("  [members]")
    for name, address in addresses.items():
        if address and (name == joined.name or address != addresses[joined.name]):  # else it takes that one's place
            note(f"  {name} = {dumps(address)}")
    if _is_encrypted():
        note("  [tls]")
        for key, file in FOLDER_FILES.items():
            note(f'  {key} = "{joined.name}/{file}"')
        _say_certificate(joined.name)


def _print(joined: _Joined, directory: Path, *, is_json: bool) -> None:
    from .member import advise, summary

    name, members = joined.name, joined.members
    is_voter = name in members.voters
    if is_json:
        print_json(
            {
                "directory": str(directory),
                "node": name,
                "cluster_id": joined.identity.cluster,
                "incarnation": joined.identity.incarnation,
                "version": members.version,
                "is_voter": is_voter,
                "address": members.addresses.get(name, ""),
                "gone": joined.gone,
            }
        )
        return
    print_text(f"{name} {'votes' if is_voter else 'is a learner'}. Version {members.version}: {summary(members)}")
    for gone in joined.gone:
        print_text(f"{gone} may be stopped and wiped.")
    if is_voter:
        advise(members)
    else:
        was = _predecessor(joined)
        step = f"replace {was} {name}" if was else f"promote {name}"
        note(("next:", "bold"), f"  replog member {step}, when it is to vote")
