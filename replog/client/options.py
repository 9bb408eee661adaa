"""Client settings. The defaults suit a cluster within one data centre."""

import math
import sys
from collections.abc import Callable

import attrs

from replog.client.arguments import require_integer, require_seconds


def _seconds(_: object, attribute: attrs.Attribute[float], value: float) -> None:
    require_seconds(value, attribute.name)
    if not 0 < value <= sys.float_info.max:
        raise ValueError(f"{attribute.name} must be a finite number of seconds above 0, not {value!s:.100}")


def _count(first: int, last: float = math.inf) -> Callable[[object, attrs.Attribute[int], int], None]:
    """Return a validator for an integer of at least ``first`` and, if given, at most ``last``."""

    def check(_: object, attribute: attrs.Attribute[int], value: int) -> None:
        require_integer(value, attribute.name)
        if not first <= value <= last:
            allowed = f"at least {first:,}" if last == math.inf else f"from {first:,} to {last:,}"
            raise ValueError(f"{attribute.name} must be {allowed}, not {value}")

    return check


def _boolean(_: object, attribute: attrs.Attribute[bool], value: bool) -> None:
    if not isinstance(value, bool):
        raise TypeError(f"{attribute.name} must be True or False, not {type(value).__name__}")


def _at_least(first: str) -> object:
    """Return a validator that requires a value no smaller than the earlier field named ``first``."""

    def check(options: ClientOptions, attribute: attrs.Attribute[float], value: float) -> None:
        if value < getattr(options, first):
            raise ValueError(f"{attribute.name} = {value} must not be below {first} = {getattr(options, first)}")

    return check


@attrs.frozen(kw_only=True)
class ClientOptions:
    """Timeouts, limits and retry delays of a client. All fields are optional, and times are in seconds.

    Raises:
        TypeError: A value has the wrong type.
        ValueError: A value is out of range. The message names the field.
    """

    timeout_s: float = attrs.field(default=10.0, validator=_seconds)
    """The default timeout of a call. Also the time that ``follow`` searches for a reachable node."""
    dial_timeout_s: float = attrs.field(default=0.5, validator=_seconds)
    """The time allowed for connecting and the handshake before the client tries another node.

    Meanwhile it keeps waiting for a node that has accepted the connection, for up to 6 times this value.
    """

    in_flight_commands_max: int = attrs.field(default=16_384, validator=_count(1, 65_536))
    """The maximum number of commands that are sent but unanswered, from 1 to 65,536. Further commands are queued."""
    in_flight_bytes_max: int = attrs.field(default=8 * 2**20, validator=_count(1))
    """The maximum bytes of commands in flight, and separately of queries. A single call may exceed it."""
    waiting_commands_max: int = attrs.field(default=262_144, validator=_count(1))
    """The maximum number of commands queued in the client. Further calls raise ``Overloaded``."""
    call_bytes_max: int = attrs.field(default=32 * 2**20, validator=_count(1))
    """The maximum total bytes of the commands in one ``submit_many`` call."""
    unsent_bytes_max: int = attrs.field(default=4 * 2**20, validator=_count(1))
    """The client stops sending while more than this many bytes are waiting for the socket (backpressure)."""

    follower_reads: bool | None = attrs.field(default=None, validator=attrs.validators.optional(_boolean))
    """Whether the connected node answers linearizable reads even if it is a follower. By default an embedded replica
    answers them itself, and other clients go to the leader.
    """

    timing: bool = attrs.field(default=False, validator=_boolean)
    """Whether receipts include the command's latency breakdown at the leader (``Receipt.timing``)."""

    tracing: bool = attrs.field(default=False, validator=_boolean)
    """Whether calls create OpenTelemetry spans, subject to the program's sampler. Requires ``replog[otel]``."""

    watch_interval_s: float = attrs.field(default=0.05, validator=_seconds)
    """The interval for checking deadlines and node liveness. A call may time out this long after its deadline."""
    ping_after_s: float = attrs.field(default=0.15, validator=_seconds)
    """The client pings a node that has sent nothing for this long while a reply is outstanding."""
    hung_after_s: float = attrs.field(default=0.3, validator=[_seconds, _at_least("ping_after_s")])  # type: ignore[list-item]
    """The client switches to another node after this long without any response, including ``ping_after_s``.

    If the node turns out to have been merely slow, the timeout is temporarily multiplied by 4, up to 16 times this
    value.
    """
    leader_patience_s: float = attrs.field(default=0.5, validator=_seconds)
    """How long the client stays with a node that knows no leader before it tries another one."""
    avoid_failed_s: float = attrs.field(default=0.5, validator=_seconds)
    """How long the client avoids a node that failed, unless there is no other node or all nodes had failed."""
    redirects_max: int = attrs.field(default=2, validator=_count(0))
    """The number of consecutive redirects that the client follows immediately. It backs off before further ones."""

    redial_first_s: float = attrs.field(default=0.005, validator=_seconds)
    """The initial reconnect delay. It doubles after each failure, with jitter."""
    redial_max_s: float = attrs.field(default=0.25, validator=[_seconds, _at_least("redial_first_s")])  # type: ignore[list-item]
    """The maximum reconnect delay."""
    retry_first_s: float = attrs.field(default=0.02, validator=_seconds)
    """The initial delay before resending a request that the leader refused. It doubles until a request is accepted."""
    retry_max_s: float = attrs.field(default=1.0, validator=[_seconds, _at_least("retry_first_s")])  # type: ignore[list-item]
    """The maximum delay before resending a refused request."""
