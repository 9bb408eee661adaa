"""A replica inside a trio program: open its directory, run its node, use it like a client.

``open_replica`` is for programs that use the log, ``run_replica`` for those that only serve it. A submission from
inside goes the same way as any client's, over loopback to whoever leads, so it is exactly once and survives a change of
leader; a stale query is answered in place.

Never: hide a failure of the replica.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import attrs
import trio

from .admin_http.listener import AdminListener
from .admin_http.routes import Routes, is_name_of_this_machine
from .client import Answer, Client, ClientOptions, Consistency, Receipt, connect
from .client.admin.status_poll import ask_part, look, report_fields
from .client.arguments import payload_checked
from .client.core.reads import query_failed
from .client.follow import FollowedLog
from .errors import ConfigError, Lacking, ReplogError, SetBack, Unavailable
from .net.resolver import why_unknown
from .net.tls.credentials import Credentials
from .node.event_log import SteadyLog
from .node.monitoring.admin_source import AdminSource
from .node.recording.recorder import Recorder
from .node.server import Node, unwrapped
from .node.settings import ReplicaConfig
from .node.state_jobs.witnesses import REASON, is_misplaced
from .node.transport.authentication import Trust
from .node.transport.bind_checks import check_exposure, why_alone
from .paxos.ballot import node_name
from .process.fork import close_descriptor, own
from .process.logger import Logger
from .process.resources import lacking, small_limits
from .state_machine import StateMachine
from .storage.datadir.format import cluster_bytes
from .storage.datadir.genesis import recall_genesis
from .storage.datadir.known_peers import KnownPeers
from .storage.datadir.layout import Identity, open_directory
from .storage.state.environment import remove_folder
from .storage.state.lmdb_store import LmdbStateStore
from .wire.addresses import split_address
from .wire.principal import impostor
from .wire.status import NodeStatus

log = Logger(__name__)

ADMIN_TIMEOUT_S: Final = 1.0
"""A node that takes longer to say how it is, is shown as one that does not answer."""


async def run_replica(
    config: ReplicaConfig,
    machine: StateMachine,
    *,
    recorder: Recorder | None = None,
    task_status: trio.TaskStatus[Node] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run a replica until it is cancelled; then it hands over leadership, flushes and returns.

    Parameters
    ----------
    config: settings; ``format_directory`` or ``replog init`` formatted its ``data_dir``.
    machine: an instance of the state machine; the same class on every member.
    recorder: records this life, so that ``replog sim --replay-record`` can live it again.
    task_status: told when the replica listens.

    Raises
    ------
    Refused: the directory is unformatted, or another process uses it.
    StorageError: the disk failed or is damaged; the node must be started again.
    StateDiverged: the state machine is not deterministic.
    MemberRemoved: the others have removed this node, and need it no more.
    Unavailable: the name of its own address is not known, or can't be looked up at the moment.
    Lacking: it is short of something at the moment: descriptors, memory, the address that it is to listen on.
    ConfigError: an address can't be listened on, or would be open to strangers (``insecure``), or nobody says where a
        member is.
    TypeError, RuntimeError: ``config`` or ``machine`` is something else, or this is no trio program.
    """
    check_arguments(config, machine)
    with _opened_node(config, machine, recorder) as node:
        listeners = await _listen(node)
        door = _Door(listeners)
        try:
            async with _admin_listener(node):
                await node.run(listeners, _Started(node, task_status))
        except BaseExceptionGroup as group:
            raise unwrapped(group) from None
        finally:
            door.close()


@asynccontextmanager
async def _admin_listener(node: Node) -> AsyncIterator[None]:
    """Beside the node, if one is wanted; it ends with the node, and what goes wrong in it is no failure of the node."""
    address = node.config.admin.address
    if address is None:
        yield
        return
    host, port = split_address(f"{address}1") if address.endswith(":0") else split_address(address)

    def on_listening(at: str) -> None:
        node.admin_address = at

    trust = node.transport.trust
    shown = AdminSource(node, partial(_ask_all, trust), partial(_ask_history, trust))
    routes = Routes(shown, is_local=is_name_of_this_machine(host))
    listener = AdminListener(routes, node.log)
    own(listener)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(listener.run, host, 0 if address.endswith(":0") else port, on_listening)
        yield
        nursery.cancel_scope.cancel()


async def _ask_all(trust: Trust, addresses: Sequence[str]) -> dict[str, Any]:
    sight = await look(addresses, timeout_s=ADMIN_TIMEOUT_S, tls=trust.shown)
    nodes = {name: attrs.asdict(status) for name, status in sorted(sight.statuses.items())}
    return {"report": report_fields(sight.report), "nodes": nodes}


async def _ask_history(trust: Trust, addresses: Sequence[str]) -> dict[str, Any]:
    return {"nodes": await ask_part(addresses, "history", timeout_s=ADMIN_TIMEOUT_S, tls=trust.shown)}


class _Door:
    """What the node listens on; no child of this process does."""

    def __init__(self, listeners: Sequence[trio.SocketListener]) -> None:
        self._listeners = listeners
        own(self)

    def close(self) -> None:
        for listener in self._listeners:
            listener.socket.close()

    def on_forked(self) -> None:
        for listener in self._listeners:
            close_descriptor(listener.socket.detach())


def check_arguments(config: object, machine: object) -> None:
    """Say at the door what could only fail late, or fail every command.

    Raises
    ------
    TypeError: ``config`` or ``machine`` is something else.
    RuntimeError: this is no trio program.
    """
    if isinstance(machine, type):
        name = machine.__name__
        raise TypeError(f"machine is the class {name}; give an instance of it: {name}()")
    if not isinstance(machine, StateMachine):
        raise TypeError(f"machine is an instance of a class derived from replog.StateMachine, not {machine!r:.100}")
    if not isinstance(config, ReplicaConfig):
        raise TypeError(f"config is a replog.ReplicaConfig, not {config!r:.100}; replog.load_config(path) reads a file")
    if not trio.lowlevel.in_trio_run():
        raise RuntimeError(
            "a replica lives in a trio program. In an asyncio program run it in a thread of its own, or as a process "
            '(replog serve), and use it with replog.connect: docs/COOKBOOK.md, "A replica beside asyncio".'
        )


@attrs.frozen
class _Started:
    """Passes the node on when it says that it runs."""

    _node: Node
    _task_status: trio.TaskStatus[Node]

    def started(self, value: None = None) -> None:
        self._task_status.started(self._node)


@contextmanager
def _opened_node(config: ReplicaConfig, machine: StateMachine, recorder: Recorder | None) -> Iterator[Node]:
    with ExitStack() as stack:
        directory = open_directory(config.data_dir)
        stack.callback(directory.close)
        if recorder is not None:
            stack.callback(recorder.close)
        log_store = directory.open_log(config.log)
        stack.callback(log_store.close)
        if is_misplaced(directory.state_path, log_store):
            remove_folder(directory.state_path)
        state_store = LmdbStateStore.open(directory.state_path)
        stack.callback(state_store.close)
        recall_genesis(config.data_dir, state_store)
        node = Node(config, machine, log_store, state_store, KnownPeers(config.data_dir), recorder=recorder)
        stack.callback(node.log_port.close)  # also where it never comes to run
        _check_members(node)
        check_certificate(node.transport.trust.credentials, node.identity, config.data_dir)
        for reason in small_limits(log_store.file_bytes + state_store.file_bytes):
            node.log.warning("limit_too_small", reason=reason)
        try:
            yield node
        except SetBack as error:
            log_store.abstain(f"its disk was set back: {error.lack}")
            raise
        finally:
            if node.is_forked_off:
                stack.pop_all()  # what is open is the parent's


def _check_members(node: Node) -> None:
    config, addresses = node.config, node.driver.following.reach.addresses
    unknown = ", ".join(node_name(member) for member, address in addresses.items() if not address)
    if unknown:
        raise ConfigError(
            f"members has no address of {unknown}, nor has the log in {config.data_dir}: name every node that the "
            "directory was formatted for, with the address it has today."
        )
    if not (node.address or node.driver.replica.membership.was_removed(node.node)):
        raise ConfigError(f"{node_name(node.node)} has no address to listen on: set bind, like 0.0.0.0:7101.")


def check_certificate(credentials: Credentials | None, identity: Identity, directory: Path) -> None:
    """What the others would refuse is said here, where it can be mended. Raises ``ConfigError``."""
    if credentials is None:
        return
    own = credentials.own
    if why := impostor(own.principal, identity.node):
        raise ConfigError(f"[tls] {directory} is {node_name(identity.node)}'s, and {why}.")
    if cluster_bytes(own.cluster) != identity.cluster:
        raise ConfigError(
            f"[tls] the certificate is for cluster {own.cluster}, and {directory} belongs to {identity.cluster.hex()}; "
            f"make one for that: replog cert ca DIR --cluster {identity.cluster.hex()}"
        )


_LATER_STEPS = {
    errno.EADDRINUSE: "end the process that uses it, or set bind to another address",
    errno.EADDRNOTAVAIL: "no network interface of this machine has it: set bind to one that is here, like 0.0.0.0:7101",
}
"""It may pass by itself: a connection is over in a moment, a network comes up later than its machine."""
_LISTENING_STEPS = {
    errno.EACCES: "ports below 1024 need a privilege (CAP_NET_BIND_SERVICE): set bind to a higher one",
    errno.EPERM: "a sandbox or a firewall forbids it: allow it, or set bind to another address",
}
"""Not for a moment, so another start doesn't mend it."""


async def _listen(of: Node) -> Sequence[trio.SocketListener]:
    """Nowhere, if nobody says where: it was removed, and hears so from the members that it reaches itself.

    Raises ``ConfigError`` where strangers could connect, too, and nobody said that this is meant.
    """
    listeners = await _bound(of) if of.address else []
    hosts = sorted({listener.socket.getsockname()[0] for listener in listeners})
    try:
        told = check_exposure(node_name(of.node), hosts, of.config)
    except ConfigError:
        for listener in listeners:
            listener.socket.close()
        raise
    if told:
        of.log.warning("links_not_protected", reason=told)
    others = [split_address(address)[0] for node, address in of.driver.following.reach.told if node != of.node]
    if listeners and (alone := why_alone(split_address(of.address)[0], hosts, others)):
        of.log.warning("listens_alone", reason=alone)
    return listeners


async def _bound(of: Node) -> Sequence[trio.SocketListener]:
    node, address = of.node, of.address
    host, port = split_address(address)
    try:
        return await trio.open_tcp_listeners(port, host=None if host == "::" else host, backlog=512)  # "::": IPv4, too
    except socket.gaierror as error:
        unknown = Unavailable(f"{node_name(node)} can't listen on {address}: {why_unknown(error)}.")  # or not yet
        unknown.add_note("start the node again when the name is known, or set bind to another address.")
        raise unknown from error
    except OSError as error:
        what = f"{node_name(node)} can't listen on {address}"
        if step := _LATER_STEPS.get(error.errno or 0, ""):
            raise Lacking(f"{what}: {error.strerror}; {step}, then start the node again.") from error
        may_come = error.errno not in _LISTENING_STEPS and lacking(what, error)
        if may_come:
            raise may_come from error
        step = _LISTENING_STEPS.get(error.errno or 0, "set bind to another address")
        raise ConfigError(f"{what}: {error.strerror or error}; {step}.") from error


class EmbeddedReplica:
    """A running replica and a client of its cluster. Made by ``open_replica``.

    For the tasks of the program that it lives in, as long as its block lasts; like ``replog.Client``, it says so to
    anybody else. Other threads have ``replog.blocking``.
    """

    def __init__(self, node: Node, client: Client) -> None:
        self._node = node
        self._client = client

    async def submit(self, payload: bytes, *, timeout: float | None = None) -> Receipt:  # noqa: ASYNC109
        """See ``Client.submit``."""
        return await self._client.submit(payload, timeout=timeout)

    async def submit_many(self, payloads: Sequence[bytes], *, timeout: float | None = None) -> list[Receipt]:  # noqa: ASYNC109
        """See ``Client.submit_many``."""
        return await self._client.submit_many(payloads, timeout=timeout)

    async def query(
        self,
        request: bytes,
        *,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,  # noqa: ASYNC109
    ) -> bytes:
        """See ``Client.query``; a stale one is answered by this very replica."""
        return (await self.read(request, consistency=consistency, timeout=timeout)).reply

    async def read(
        self,
        request: bytes,
        *,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,  # noqa: ASYNC109
    ) -> Answer:
        """See ``Client.read``; a stale one is answered by this very replica.

        Raises
        ------
        Unavailable: also where it is a witness and keeps no state to answer from, or is in the middle of a slot for as
            long as ``timeout``.
        """
        if consistency != "stale":
            return await self._client.read(request, consistency=consistency, timeout=timeout)
        deadline_s = self._client._deadline_s(timeout)  # refuses other threads: a turn there would end the node
        await trio.lowlevel.checkpoint()
        if not self._node.driver.jobs.has_state:
            raise Unavailable(f"{REASON}; a linearizable read asks the others.")
        while (answered := self._node.answer_stale(payload_checked(request, "request"))) is None:
            if trio.current_time() >= deadline_s:
                raise Unavailable("this replica is still in the middle of a slot; ask again, or give it more time.")
            await trio.lowlevel.checkpoint()
            self._client._check_usable()  # the replica may have been left meanwhile
        answer, is_failed = answered
        if is_failed:
            raise query_failed(answer)
        return Answer(answer, self._node.applied_through)

    def follow(self, from_slot: int = 1, *, genesis: str = "") -> FollowedLog:
        """See ``Client.follow``."""
        return self._client.follow(from_slot, genesis=genesis)

    def status(self) -> NodeStatus:
        """What this replica says of itself, at once."""
        self._client._check_usable()
        return self._node.status()

    async def transfer_leadership(self, target: str = "", *, timeout: float = 5.0) -> None:  # noqa: ASYNC109
        """See ``Client.transfer_leadership``."""
        await self._client.transfer_leadership(target, timeout=timeout)


async def _run_logged(config: ReplicaConfig, machine: StateMachine, *, task_status: trio.TaskStatus[Node]) -> None:
    """The block may hear of a failure late, where another thread waits in it: the program's log has it at once."""
    try:
        await run_replica(config, machine, task_status=task_status)
    except Exception as error:
        facts = {"reason": str(error)} if isinstance(error, ReplogError) else {"exc_info": error}
        SteadyLog(log).error("failed", kind=type(error).__name__, directory=str(config.data_dir), **facts)
        raise


@asynccontextmanager
async def open_replica(
    config: ReplicaConfig, machine: StateMachine, *, options: ClientOptions | None = None
) -> AsyncIterator[EmbeddedReplica]:
    """A replica that lives as long as the block, in the caller's trio program; a failure of it cancels the block.

    A child that the program forks off has no part in it: what it asks of the replica fails, and it holds neither the
    directory nor the port. The child must exec or call ``os._exit`` without returning to the event loop.
    docs/EMBEDDING.md lists what else the program must observe.

    Parameters
    ----------
    config: settings; ``format_directory`` or ``replog init`` formatted its ``data_dir``.
    machine: an instance of the state machine; the same class on every member.
    options: of the client that ``EmbeddedReplica`` submits with; every one has a default.

    Raises
    ------
    What ``run_replica`` raises.
    """
    check_arguments(config, machine)
    failure: Exception | None = None
    try:
        async with trio.open_nursery() as nursery:
            node: Node = await nursery.start(_run_logged, config, machine)
            others = {**config.members, **node.driver.following.reach.addresses}
            others.pop(node.node, None)
            async with connect(
                list(filter(None, [node.address, *others.values()])),
                name=f"embedded in {node_name(node.node)}",
                options=options,
                tls=config.tls,
            ) as client:
                try:
                    yield EmbeddedReplica(node, client)
                except Exception as error:
                    failure = error  # raised below, so that it is not wrapped in a group
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        raise unwrapped(group) from failure
    if failure is not None:
        raise failure
