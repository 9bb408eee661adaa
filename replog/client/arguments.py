"""Validate the arguments of the public client API, so that a caller's mistake raises before anything is sent.

A wrong type raises ``TypeError`` and an invalid value raises ``ValueError``; both name the argument. The checks convert
subclasses of ``bytes``, ``str`` and ``int`` to the exact type. The encoder rejects subclasses, which numpy, enums, and
TOML and YAML parsers produce.
"""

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
"""Longer timeouts are treated as infinite, because a huge integer cannot be added to a float time."""

LEFT = "this client was closed: its block has ended, or close() was called. Connect again."


def not_shared(_client: object) -> NoReturn:
    """Raise ``TypeError`` when a client is pickled or copied. The copy would have no event loop and would hang."""
    raise TypeError("a client can't be pickled or copied: create one in each process")


def payload_checked(payload: bytes, argument: str) -> bytes:
    """Return ``payload`` as exact ``bytes``. Mutable buffers are rejected, because a retry must send the same data."""
    if type(payload) is bytes:  # Fast path: this runs for every command.
        return payload
    if not isinstance(payload, bytes):
        raise TypeError(
            f"{argument} must be bytes, not {type(payload).__name__}; encode text, and wrap a buffer in bytes(...)"
        )
    return bytes(memoryview(payload))


def payloads_checked(payloads: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the payloads of one call as a tuple of exact ``bytes``."""
    try:
        given = list(payloads)
    except TypeError:
        raise TypeError(f"payloads must be a sequence of bytes, not {type(payloads).__name__}") from None
    return tuple([payload_checked(payload, "each of payloads") for payload in given])


def size_checked(payload: bytes, what: str, bytes_max: float) -> None:
    """Raise ``CommandTooLarge`` if ``payload`` exceeds ``bytes_max``. ``what`` names it in the message."""
    if len(payload) > bytes_max:
        raise too_large(payload, what, bytes_max)


def sizes_checked(payloads: Sequence[bytes], command_bytes_max: float, call_bytes_max: float) -> None:
    """Raise ``CommandTooLarge`` if one command, or all commands of a call together, exceed their size limit."""
    together_bytes = sum(map(len, payloads))
    if together_bytes > command_bytes_max:
        for payload in payloads:
            size_checked(payload, "a command", command_bytes_max)
    if len(payloads) > 1 and together_bytes > call_bytes_max:
        raise CommandTooLarge(
            f"{len(payloads):,} commands of {together_bytes:,} bytes are too many for one call, which is limited to "
            f"{call_bytes_max:,} bytes; submit them in several calls."
        )


def too_large(payload: bytes, what: str, bytes_max: float) -> CommandTooLarge:
    """Return the error for a command or query that exceeds ``bytes_max``."""
    return CommandTooLarge(
        f"{what} of {len(payload):,} bytes is above the limit of {bytes_max:,}; split it, or raise command_bytes_max "
        "and batch_bytes_max on every node."
    )


def timeout_checked(timeout: float) -> float:
    """Return ``timeout`` in seconds, rejecting negative values and NaN. Infinity means no timeout."""
    if type(timeout) is float and timeout >= 0.0:  # Fast path: this runs for every command.
        return timeout
    require_seconds(timeout, "timeout")
    if not timeout >= 0.0:
        raise ValueError(f"timeout must be 0 or more seconds, not {timeout}")
    return timeout if timeout < TIMEOUT_S_MAX else math.inf


def consistency_checked(consistency: str) -> str:
    """Validate the consistency level of a query."""
    if consistency not in ("linearizable", "stale"):
        raise ValueError(f"consistency must be 'linearizable' or 'stale', not {consistency!r:.100}")
    return consistency


def count_checked(value: int, argument: str, what: str) -> int:
    """Validate a slot or version number. ``what`` is the plural noun for the error message."""
    require_integer(value, argument)
    if not 1 <= value <= COUNT_MAX:
        raise ValueError(f"{argument} = {value} is out of range: {what} are numbered from 1 to {COUNT_MAX}")
    return int.__int__(value)


def min_slot_checked(value: int) -> int:
    """Validate the slot that a read must see. 0 means any slot."""
    return 0 if type(value) is int and value == 0 else count_checked(value, "min_slot", "slots")


def require_str(value: object, requirement: str) -> None:
    """Raise a ``TypeError`` that states ``requirement``, unless ``value`` is a ``str``."""
    if not isinstance(value, str):
        raise TypeError(f"{requirement}, not {type(value).__name__}")


def require_integer(value: object, argument: str) -> None:
    """Raise ``TypeError`` unless ``value`` is an ``int`` other than a ``bool``."""
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"{argument} must be an integer, not {type(value).__name__}")


def require_seconds(value: object, argument: str) -> None:
    """Raise ``TypeError`` unless ``value`` is a number other than a ``bool``."""
    if not isinstance(value, int | float) or isinstance(value, bool):
        raise TypeError(f"{argument} must be a number of seconds, not {type(value).__name__}")


def node_number(target: str) -> NodeId:
    """Parse the target of a leadership transfer. An empty name gives 0, which means any node."""
    return NodeId(0) if target == "" else node_checked(target, "target")


def node_checked(name: str, argument: str) -> NodeId:
    """Parse a node name such as ``n2`` into its id."""
    require_str(name, f"{argument}: a node name must be a str, like 'n2'")
    return parse_node(name)


def nodes_checked(names: Iterable[str], argument: str) -> tuple[NodeId, ...]:
    """Parse node names into sorted, distinct ids."""
    if isinstance(names, str | bytes) or not isinstance(names, Iterable):
        raise TypeError(f"{argument} must be a list of node names, like ['n1', 'n2', 'n3'], not {names!r:.100}")
    nodes = sorted({node_checked(name, argument) for name in names})
    if len(nodes) > MEMBERS_MAX:
        raise ValueError(f"{argument} names {len(nodes):,} nodes; a cluster has at most {MEMBERS_MAX} of them")
    return tuple(nodes)


def by_node_checked(texts: Mapping[str, str], argument: str) -> dict[NodeId, str]:
    """Convert a mapping keyed by node name to one keyed by node id."""
    if not isinstance(texts, Mapping):
        raise TypeError(f"{argument} must be a mapping by node name, like {{'n4': ...}}, not {texts!r:.100}")
    nodes_checked(texts, argument)
    return {node_checked(name, argument): text for name, text in texts.items()}


def address_checked(address: str, argument: str) -> str:
    """Validate a ``host:port`` address and return it."""
    require_str(address, f"{argument}: an address must be a str, 'host:port'")
    return check_address(address)


def incarnation_checked(text: str) -> bytes:
    """Parse an incarnation (the id of a data directory) from hex."""
    require_str(text, "incarnations: an incarnation must be a str of hex digits")
    try:
        found = bytes.fromhex(text)
    except ValueError:
        raise ValueError(
            f"incarnations: {text!r:.100} is not valid hex; replog inspect shows a data directory's incarnation"
        ) from None
    if len(found) > INCARNATION_BYTES_MAX:
        raise ValueError(f"incarnations: each must have at most {INCARNATION_BYTES_MAX} bytes, not {len(found)}")
    return found


def genesis_checked(genesis: str) -> str:
    """Check that ``genesis``, the unique id of a log (``NodeStatus.genesis``), is a string, and return it."""
    require_str(genesis, "genesis must be a str, as in NodeStatus.genesis")
    return str.__str__(genesis)


def name_checked(name: str) -> str:
    """Validate the client name that appears in the nodes' logs."""
    require_str(name, "name must be a str")
    try:
        is_short = len(name.encode()) <= NAME_BYTES_MAX
    except UnicodeEncodeError:
        raise ValueError(f"the client name {name!r} is not valid Unicode") from None
    if not is_short:
        raise ValueError(f"the client name is longer than {NAME_BYTES_MAX} bytes")
    return str.__str__(name)
