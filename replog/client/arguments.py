"""What is checked before anything is taken in: a mistake of the caller is his own, and said at once.

Each check returns what it was given, as exactly ``bytes``, ``str`` or ``int``: no encoder takes a subclass, and numpy,
enums and readers of TOML and YAML have some. What is of the wrong kind is a ``TypeError``, what can't be meant a
``ValueError``; both name the argument.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import NoReturn

from replog.errors import CommandTooLarge
from replog.paxos.ballot import NodeId, parse_node
from replog.paxos.membership import INCARNATION_BYTES_MAX
from replog.wire.addresses import check_address
from replog.wire.client_messages import MEMBERS_MAX

NAME_BYTES_MAX = 200
COUNT_MAX = 2**63 - 1
TIMEOUT_S_MAX = 1e12
"""Longer is for ever; a whole number may be too large to be added to a time."""

LEFT = "this client was left: its block has ended, or nobody kept what connect() returned. Make another one."


def not_shared(_client: object) -> NoReturn:
    """A client's ``__reduce__``: a copy would have no event loop, and wait for ever."""
    raise TypeError("a client can't be pickled or copied: make one in each process, and share it there")


def payload_checked(payload: bytes, argument: str) -> bytes:
    """Only bytes: what can change under way must not be sent again."""
    if type(payload) is bytes:  # as nearly all are, and each command comes by here
        return payload
    if not isinstance(payload, bytes):
        raise TypeError(
            f"{argument} is bytes, not {type(payload).__name__}; encode text, and wrap a buffer in bytes(...)"
        )
    return bytes(memoryview(payload))


def payloads_checked(payloads: Iterable[bytes]) -> tuple[bytes, ...]:
    """Those of one call, in order."""
    try:
        given = list(payloads)
    except TypeError:
        raise TypeError(f"payloads is a sequence of bytes, not {type(payloads).__name__}") from None
    return tuple([payload_checked(payload, "each of payloads") for payload in given])


def size_checked(payload: bytes, what: str, bytes_max: float) -> None:
    """Raises ``CommandTooLarge``."""
    if len(payload) > bytes_max:
        raise too_large(payload, what, bytes_max)


def sizes_checked(
    payloads: Sequence[bytes], together_bytes: int, command_bytes_max: float, call_bytes_max: float
) -> None:
    """Of the commands of one call, each and together. Raises ``CommandTooLarge``."""
    for payload in payloads:
        size_checked(payload, "a command", command_bytes_max)
    if len(payloads) > 1 and together_bytes > call_bytes_max:
        raise CommandTooLarge(
            f"{len(payloads):,} commands of {together_bytes:,} bytes are too many for one call, which takes "
            f"{call_bytes_max:,} bytes; submit them in several calls."
        )


def too_large(payload: bytes, what: str, bytes_max: float) -> CommandTooLarge:
    """What whoever asked for it hears."""
    return CommandTooLarge(
        f"{what} of {len(payload):,} bytes is above the limit of {bytes_max:,}; split it, or raise command_bytes_max "
        "and batch_bytes_max on every node."
    )


def timeout_checked(timeout: float) -> float:
    """Not a time that would never come, or has no sense. Infinity means: for ever."""
    if type(timeout) is float and timeout >= 0.0:  # as nearly all are, and each command comes by here
        return timeout
    if not isinstance(timeout, int | float) or isinstance(timeout, bool):
        raise TypeError(f"timeout is a number of seconds, not {type(timeout).__name__}")
    if not timeout >= 0.0:
        raise ValueError(f"timeout = {timeout} is no number of seconds from 0 on")
    return timeout if timeout < TIMEOUT_S_MAX else math.inf


def count_checked(value: int, argument: str, what: str) -> int:
    """The number of a slot or of a version that there may be; ``what``: of several of them."""
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"{argument} is a whole number, not {type(value).__name__}")
    if not 1 <= value <= COUNT_MAX:
        raise ValueError(f"{argument} = {value}: {what} count from 1 to {COUNT_MAX}")
    return int.__int__(value)


def node_number(target: str) -> NodeId:
    """The number of ``n2``; 0 for nobody."""
    return NodeId(0) if target == "" else node_checked(target, "target")


def node_checked(name: str, argument: str) -> NodeId:
    """The number of ``n2``."""
    if not isinstance(name, str):
        raise TypeError(f"{argument}: a node's name is a str, like 'n2', not {type(name).__name__}")
    return parse_node(name)


def nodes_checked(names: Iterable[str], argument: str) -> tuple[NodeId, ...]:
    """Their numbers, ascending, each once."""
    if isinstance(names, str | bytes) or not isinstance(names, Iterable):
        raise TypeError(f"{argument} is several names, like ['n1', 'n2', 'n3'], not {names!r:.100}")
    nodes = sorted({node_checked(name, argument) for name in names})
    if len(nodes) > MEMBERS_MAX:
        raise ValueError(f"{argument} names {len(nodes):,} nodes; a cluster has at most {MEMBERS_MAX} of them")
    return tuple(nodes)


def by_node_checked(texts: Mapping[str, str], argument: str) -> dict[NodeId, str]:
    """What is said of each node, by its number."""
    if not isinstance(texts, Mapping):
        raise TypeError(f"{argument} is a mapping by node, like {{'n4': ...}}, not {texts!r:.100}")
    nodes_checked(texts, argument)
    return {node_checked(name, argument): text for name, text in texts.items()}


def address_checked(address: str, argument: str) -> str:
    """``host:port``."""
    if not isinstance(address, str):
        raise TypeError(f"{argument}: an address is a str, 'host:port', not {type(address).__name__}")
    return check_address(address)


def incarnation_checked(text: str) -> bytes:
    """The bytes of a directory's incarnation, which people see in hex."""
    if not isinstance(text, str):
        raise TypeError(f"incarnations: an incarnation is a str of hex digits, not {type(text).__name__}")
    try:
        found = bytes.fromhex(text)
    except ValueError:
        raise ValueError(f"incarnations: {text!r:.100} is no incarnation; replog inspect shows a directory's") from None
    if len(found) > INCARNATION_BYTES_MAX:
        raise ValueError(f"incarnations: one has at most {INCARNATION_BYTES_MAX} bytes, not {len(found)}")
    return found


def genesis_checked(genesis: str) -> str:
    """What tells a log from others, as a node's status says it."""
    if not isinstance(genesis, str):
        raise TypeError(f"genesis is a str, as the status of a node has it, not {type(genesis).__name__}")
    return str.__str__(genesis)


def name_checked(name: str) -> str:
    """What the nodes' logs call the client."""
    if not isinstance(name, str):
        raise TypeError(f"name is a str, not {type(name).__name__}")
    try:
        is_short = len(name.encode()) <= NAME_BYTES_MAX
    except UnicodeEncodeError:
        raise ValueError(f"name = {name!r} is no valid Unicode") from None
    if not is_short:
        raise ValueError(f"name is longer than {NAME_BYTES_MAX} bytes")
    return str.__str__(name)
