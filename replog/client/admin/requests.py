"""Asking one given node, over a connection of its own: what looks after a cluster must not be sent on to the leader."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

import anyio

from replog.client.arguments import address_checked, node_number, payload_checked, timeout_checked
from replog.client.core.reads import Answer, query_failed
from replog.errors import CommandTooLarge, NotAllowed, OutcomeUnknown, Refused, Unavailable
from replog.net.rpc import Answer as NodeAnswer
from replog.net.rpc import Reply, ask
from replog.net.tls.credentials import Credentials, TlsChoice, read_once
from replog.wire.client_messages import (
    NOT_ALLOWED,
    TOO_LARGE,
    NoteSafe,
    NotLeader,
    Ping,
    Pong,
    Query,
    QueryAnswers,
    Status,
    StatusRequest,
    TransferAnswer,
    TransferRequest,
)
from replog.wire.codec import FrameError
from replog.wire.status import NodeStatus, decode_status

TIMEOUT_S = 2.0


async def ask_status(address: str, *, timeout: float = TIMEOUT_S, tls: TlsChoice = None) -> NodeStatus:  # noqa: ASYNC109
    """What one node says of itself.

    Parameters
    ----------
    address: its ``host:port``.
    timeout: seconds, from connecting to the answer.
    tls: as for ``connect``.

    Raises
    ------
    Unavailable: it did not answer in time, refused, or said what can't be read; the message says why.
    ValueError: ``address`` is no ``host:port``, or ``timeout`` no time.
    """
    return await _status_of(address_checked(address, "address"), timeout_checked(timeout), tls)


async def _status_of(address: str, timeout_s: float, tls: TlsChoice | Credentials) -> NodeStatus:
    answer = await ask(address, StatusRequest(1), Status, timeout_s=timeout_s, tls=tls)
    try:
        return decode_status(_reply(answer).report)
    except FrameError as error:
        raise Unavailable(f"{address}: {error}") from error


async def ask_statuses(
    addresses: Iterable[str],
    *,
    timeout: float = TIMEOUT_S,  # noqa: ASYNC109
    tls: TlsChoice = None,
) -> dict[str, NodeStatus]:
    """What each node of a cluster says of itself, by its address: of those that are named, and of the members that they
    name. Whoever does not answer in time is left out.

    Parameters
    ----------
    addresses: ``host:port``; one is enough to find the others.
    timeout: seconds, for each.
    tls: as for ``connect``.
    """
    found, _ = await _ask_all(addresses, timeout, tls)
    return found


async def _ask_all(
    addresses: Iterable[str], timeout_s: float, tls: TlsChoice
) -> tuple[dict[str, NodeStatus], list[Unavailable]]:
    """``ask_statuses``, and why the others do not answer."""
    found: dict[str, NodeStatus] = {}
    silent: list[Unavailable] = []
    asked: set[str] = set()
    timeout_s, shown = timeout_checked(timeout_s), read_once(tls)

    async def look(address: str) -> None:
        try:
            found[address] = await _status_of(address_checked(address, "address"), timeout_s, shown)
        except Unavailable as error:
            silent.append(error)
        except ValueError:  # a node told of an address that can't be
            return
        else:
            begin(found[address].members.values())

    def begin(some: Iterable[str]) -> None:
        for address in set(some) - asked - {""}:
            asked.add(address)
            tasks.start_soon(look, address)

    async with anyio.create_task_group() as tasks:
        begin(addresses)
    return found, silent


async def ask_cluster(
    endpoints: Sequence[str],
    *,
    timeout: float = TIMEOUT_S,  # noqa: ASYNC109
    tls: TlsChoice = None,
) -> dict[str, NodeStatus]:
    """``ask_statuses`` of one cluster: whose nodes answer at ``endpoints``.

    A member that is gone may have left its address to another cluster, which nobody has asked for.

    Parameters
    ----------
    endpoints, timeout, tls: as for ``ask_statuses``; one endpoint is enough to find the others.

    Raises
    ------
    Unavailable: nobody answers; the message says why one of them does not.
    Refused: nodes of different clusters answer at ``endpoints``; nothing can be said of both.
    """
    statuses, silent = await _ask_all(endpoints, timeout, tls)
    if not statuses:
        raise Unavailable(" ".join([f"none of {', '.join(endpoints)} answers.", *map(str, silent[:1])]))
    found = sorted({statuses[address].cluster_id for address in endpoints if address in statuses})
    if len(found) > 1:
        raise Refused(
            f"nodes of {len(found)} clusters answer at {', '.join(endpoints)}: {', '.join(found)}. Name the nodes of "
            "one; replog status says whose they are."
        )
    return {address: status for address, status in statuses.items() if status.cluster_id in found}


async def ask_terms(address: str, *, tls: TlsChoice = None) -> dict[str, str]:
    """What a node runs the log under, as its greeting says. Raises ``Unavailable``."""
    answer = await ask(address, Ping(1), Pong, timeout_s=TIMEOUT_S, tls=tls)
    _reply(answer)
    assert answer.welcome is not None, answer
    return dict(answer.welcome.terms)


async def note_safe(
    addresses: Iterable[str],
    cluster_id: str,
    *,
    backup_time_ms: int = 0,
    archived_through: int = 0,
    tls: TlsChoice = None,
) -> None:
    """Tell nodes what of their cluster is kept outside it, so that their status says so; nobody waits for who is away.

    Parameters
    ----------
    addresses: ``host:port`` each.
    cluster_id: in hex; others that answer there are told nothing.
    backup_time_ms: when a good backup was done, in milliseconds since 1970; 0: nothing new.
    archived_through: the last slot that is in an archive; 0: nothing new.
    tls: as for ``connect``.
    """
    told, cluster, shown = NoteSafe(1, backup_time_ms, archived_through), bytes.fromhex(cluster_id), read_once(tls)
    async with anyio.create_task_group() as tasks:
        for address in addresses:
            tasks.start_soon(partial(ask, address, told, Pong, timeout_s=TIMEOUT_S, tls=shown, cluster=cluster))


async def ask_query(
    address: str,
    request: bytes,
    *,
    timeout: float = TIMEOUT_S,  # noqa: ASYNC109
    tls: TlsChoice = None,
) -> Answer:
    """A stale read by one node: answered from what it has applied, however far behind that is.

    Parameters
    ----------
    address: its ``host:port``.
    request: opaque to everything but the state machine.
    timeout: seconds, from connecting to the answer.
    tls: as for ``connect``.

    Raises
    ------
    Unavailable: it did not answer in time, or refused; the message says why.
    CommandFailed: the state machine's ``query`` raised.
    CommandTooLarge: ``request`` is above what the node takes in one command.
    TypeError: ``request`` is not bytes.
    ValueError: ``address`` is no ``host:port``, or ``timeout`` no time.
    """
    question = Query(1, True, [payload_checked(request, "request")])
    reply = _reply(
        await ask(
            address_checked(address, "address"), question, QueryAnswers, timeout_s=timeout_checked(timeout), tls=tls
        )
    )
    if reply.failed:
        raise query_failed(reply.answers[0])
    return Answer(reply.answers[0], reply.applied_through)


async def ask_position(at_least: int, members: Iterable[str], cluster_id: str, *, tls: TlsChoice = None) -> int | None:
    """A slot that a cluster has come to; None if nobody who answers can say.

    Where no node that answers has applied ``at_least``, only ``ask_acknowledged`` can tell a log that is shorter from
    nodes that are behind.

    Parameters
    ----------
    members, cluster_id, tls: as for ``ask_acknowledged``.
    """
    own = await _ask_own(members, cluster_id, tls)
    applied_through = max((status.applied_through for status in own.values()), default=0)
    return applied_through if applied_through >= at_least else await _acknowledged(own, tls)


async def ask_acknowledged(members: Iterable[str], cluster_id: str, *, tls: TlsChoice = None) -> int | None:
    """A slot above which nothing was acknowledged before this was called; None if no leader answers who can say.

    What nodes know to be chosen is no such bound: who followed, or has just started, may not know it yet of the last
    slots. So a linearizable read asks, which a quorum confirms.

    Parameters
    ----------
    members: ``host:port`` each; one is enough to find the others.
    cluster_id: in hex; others that answer there are not asked.
    tls: as for ``connect``.
    """
    return await _acknowledged(await _ask_own(members, cluster_id, tls), tls)


async def _ask_own(members: Iterable[str], cluster_id: str, tls: TlsChoice) -> dict[str, NodeStatus]:
    statuses = await ask_statuses(members, tls=tls)
    return {address: status for address, status in statuses.items() if status.cluster_id == cluster_id}


async def _acknowledged(statuses: Mapping[str, NodeStatus], tls: TlsChoice) -> int | None:
    """By a read without a request: a quorum confirms it, and no state machine takes its time for it."""
    for address, status in statuses.items():
        if status.role == "leader":
            answer = await ask(address, Query(1, False, []), QueryAnswers, timeout_s=TIMEOUT_S, tls=tls)
            if answer.reply is not None:
                return answer.reply.applied_through
    return None


async def ask_transfer(
    address: str,
    target: str = "",
    *,
    timeout: float = 5.0,  # noqa: ASYNC109
    tls: TlsChoice = None,
) -> None:
    """Ask one node to hand leadership over, and wait until it does.

    Parameters
    ----------
    address: its ``host:port``.
    target: a node's name, ``n2``; empty: whoever is most up to date.
    timeout: seconds, from connecting to the answer.
    tls: as for ``connect``.

    Raises
    ------
    Refused: it does not lead, or says no, and why.
    OutcomeUnknown: it was asked, and did not answer in time: it may hand over, now or later.
    Unavailable: it could not be asked, so it hands nothing over; the message says why.
    ValueError: ``target`` is no node's name, ``address`` no ``host:port``, or ``timeout`` no time.
    """
    question = TransferRequest(1, node_number(target))
    answer: NodeAnswer[TransferAnswer | NotLeader]
    answer = await ask(
        address_checked(address, "address"),
        question,
        TransferAnswer,
        NotLeader,
        timeout_s=timeout_checked(timeout),
        tls=tls,
    )
    if answer.reply is None and answer.welcome is not None and not (answer.welcome.refusal or answer.code):
        raise OutcomeUnknown.of_request(f"{address} was asked to hand over: {answer.problem}.")
    match _reply(answer):
        case NotLeader(leader=leader):
            raise Refused(f"{address} does not lead{f'; n{leader} does' if leader else ''}.")
        case TransferAnswer(is_accepted=False, reason=reason):
            raise Refused(f"leadership was not handed over: {reason}")


def _reply(answer: NodeAnswer[Reply]) -> Reply:
    if answer.code == NOT_ALLOWED:
        raise NotAllowed(f"{answer.address}: {answer.problem}")
    if answer.code == TOO_LARGE:
        raise CommandTooLarge(f"{answer.address}: {answer.problem}.")
    if answer.reply is None:
        raise Unavailable(f"{answer.address} can't be asked: {answer.problem}.")
    return answer.reply
