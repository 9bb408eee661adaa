"""Send the questions and membership changes of bootstrap mode, and convert the replies for ``decision``."""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
import trio

from replog.client import connect
from replog.client.members import members_of
from replog.errors import ConfigError, OutcomeUnknown, Refused, Unavailable
from replog.net.rpc import ask
from replog.net.tls.credentials import TlsOptions
from replog.node.bootstrap_options import BootstrapOptions
from replog.node.tls_policy import TlsPolicy
from replog.operations.joining.join import membership_of
from replog.paxos.ballot import node_name, parse_node
from replog.paxos.membership import Member
from replog.wire.client_messages import Status, StatusRequest
from replog.wire.codec import FrameError
from replog.wire.status import NodeStatus, decode_status

from .decision import Answer, Candidate, ConditionalChange, NoAnswer, Placement, Running

CANDIDATE_PART: Final = "candidate"
"""The ``StatusRequest.part`` that a candidate answers with a ``Candidate``. A running node sends its usual status."""
ASK_TIMEOUT_S: Final = 3.0
CHANGE_TIMEOUT_S: Final = 10.0


def placement_of(options: BootstrapOptions) -> Placement:
    """Extract the settings by which a node decides whether to found or join a cluster, with their defaults applied."""
    return Placement(
        label=options.own_label,
        address=options.own_address,
        founders=options.founder_addresses,
        may_found=options.may_found,
    )


async def ask_all(addresses: Iterable[str], cluster: bytes, trust: TlsPolicy) -> dict[str, Answer]:
    """Ask every address concurrently, each on a new connection, and return the answers in the order given."""
    answers: dict[str, Answer] = dict.fromkeys(addresses, NoAnswer("not asked"))

    async def ask_one(address: str) -> None:
        answers[address] = await _ask(address, cluster, trust)

    async with trio.open_nursery() as nursery:
        for address in answers:
            nursery.start_soon(ask_one, address)
    return answers


async def _ask(address: str, cluster: bytes, trust: TlsPolicy) -> Answer:
    """Ask one address whether a running node or a candidate is there. A failure becomes ``NoAnswer``."""
    question = StatusRequest(1, CANDIDATE_PART)
    answer = await ask(
        address,
        question,
        Status,
        timeout_s=ASK_TIMEOUT_S,
        may_extend=True,
        tls=trust.client_credentials,
        cluster=cluster,
    )
    if answer.reply is None or answer.welcome is None:
        return NoAnswer(answer.problem)
    try:
        if answer.welcome.node:
            return _running(decode_status(answer.reply.report))
        candidate = msgspec.json.decode(answer.reply.report, type=Candidate)
    except (FrameError, msgspec.DecodeError, ValueError) as error:
        return NoAnswer(f"its answer can't be decoded: {error}")
    if candidate.incarnation != answer.welcome.incarnation:  # the certificate was checked against the handshake's
        return NoAnswer("its answer names another data directory than its handshake")
    return candidate


def _running(status: NodeStatus) -> Running:
    return Running(
        node=parse_node(status.node),
        membership=membership_of(members_of(status)),
        genesis=bytes.fromhex(status.genesis),
        has_leader=bool(status.leader),
        connected=frozenset(parse_node(peer) for peer, problem in status.links.items() if not problem),
        retired=tuple(Member(parse_node(node), "", bytes.fromhex(known)) for node, known in status.retired.items()),
    )


async def request_change(change: ConditionalChange, endpoints: Sequence[str], tls: TlsOptions) -> str:
    """Request a membership change. Return "" if it is committed, and otherwise the reason why that is not known."""
    member = change.member
    name = node_name(change.member.node)
    try:
        async with connect(endpoints, name="replog bootstrap", tls=tls) as client:
            await client.change_members(
                map(node_name, change.voters),
                map(node_name, change.learners),
                addresses={name: member.address},
                incarnations={name: member.incarnation.hex()},
                witnesses=[name] if member.is_witness else (),
                if_version=change.if_version,
                timeout=CHANGE_TIMEOUT_S,
            )
    except (Refused, Unavailable, OutcomeUnknown, ConfigError) as error:  # the certificate may be half replaced
        return str(error)
    return ""
