"""When the client leaves an unresponsive node, given the bytes that it has received and sent."""

from collections.abc import Callable

import pytest

from replog.client.core.keepalive import SLOWEST_TIMES, AdaptiveTimeout, IdleDetector, Verdict
from replog.client.options import ClientOptions
from replog.wire.connection_byte_counters import ConnectionByteCounters

OPTIONS = ClientOptions()
STEP_S = OPTIONS.watch_interval_s
FOR_EVER_S = 60.0


def silence_tolerated_s(flow_at: Callable[[float], ConnectionByteCounters]) -> float:
    """Return how long the client tolerates a silent node, given the connection's byte counters over time."""
    silence = IdleDetector(OPTIONS, AdaptiveTimeout(OPTIONS))
    silence.on_heard(0, 0.0)
    for step in range(round(FOR_EVER_S / STEP_S)):
        if silence.judge(flow_at(step * STEP_S), step * STEP_S) is Verdict.LEAVE:
            return step * STEP_S
    return FOR_EVER_S


def test_the_timeout_starts_only_after_a_large_command_is_delivered() -> None:
    """The timeout starts only when a large command has been delivered, because the ping is queued behind it."""
    command_bytes, bytes_a_second = 800_000, 100_000

    def flow_at(now_s: float) -> ConnectionByteCounters:
        delivered = min(command_bytes, round(bytes_a_second * now_s))
        return ConnectionByteCounters(0, delivered, command_bytes - delivered)

    arrived_s = command_bytes / bytes_a_second
    assert arrived_s < silence_tolerated_s(flow_at) <= arrived_s + OPTIONS.hung_after_s


def test_tcp_acks_for_a_hung_process_do_not_count_as_liveness() -> None:
    """Bytes that the kernel acknowledges for a hung process are no sign of life, however many requests follow."""
    assert silence_tolerated_s(lambda now_s: ConnectionByteCounters(0, round(1000 * now_s))) == pytest.approx(
        OPTIONS.hung_after_s
    )
    assert (
        silence_tolerated_s(lambda now_s: ConnectionByteCounters(0, round(1000 * now_s), 30))
        <= 2 * OPTIONS.hung_after_s
    )


def test_the_timeout_allows_for_a_tcp_retransmission() -> None:
    """If no bytes are delivered, the client allows time for a TCP retransmission.

    The kernel retransmits after 200 ms at the earliest, and later on a link that was slow before.
    """
    assert silence_tolerated_s(lambda _: ConnectionByteCounters(0, 0, 100)) == pytest.approx(2 * OPTIONS.hung_after_s)
    cut_s = 1.0
    borne_s = (
        silence_tolerated_s(lambda now_s: ConnectionByteCounters(0, round(1000 * min(now_s, cut_s)), 5000)) - cut_s
    )
    assert OPTIONS.hung_after_s < borne_s <= SLOWEST_TIMES * OPTIONS.hung_after_s


def test_a_last_tcp_ack_from_a_stopped_node_is_not_taken_for_a_slow_link() -> None:
    """One last acknowledgement from a stopped node's kernel is not mistaken for a slow link.

    That kernel has buffer space for a little more of a large command. On a slow link, bytes keep being delivered.
    """
    stopped = ((0.0, 2_500_596), (0.09, 4_579_369), (0.312, 4_614_185))

    def flow_at(now_s: float) -> ConnectionByteCounters:
        delivered = max(taken for since_s, taken in stopped if since_s <= now_s)
        return ConnectionByteCounters(0, delivered, 6_100_933 - delivered)

    assert silence_tolerated_s(flow_at) <= 0.35 + 2 * OPTIONS.hung_after_s


def test_a_short_silence_does_not_restore_an_expired_extended_timeout() -> None:
    """Once the longer timeout has expired, a short silence much later does not restore it."""
    patience = AdaptiveTimeout(OPTIONS)
    for now_s in (1.0, 2.0):
        patience.on_left("a:1")
        patience.on_greeted("a:1", now_s)
    assert patience.times(3.0) == SLOWEST_TIMES
    patience.on_needed(11.0)
    assert patience.times(20.0) == SLOWEST_TIMES, "it was needed meanwhile"
    patience.on_needed(3600.0)
    assert patience.times(3601.0) == 1
