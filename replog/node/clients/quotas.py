"""Per-tenant memory quotas and rate limits, which drive backpressure on client connections.

A tenant is an authenticated client identity with all its connections, or else a single connection.
"""

from collections.abc import Hashable
from typing import Final

BURST_S: Final = 1.0
"""The burst size of the rate limit, in seconds of the configured rate."""
_TENANTS_MAX: Final = 4096


class MemoryQuota:
    """Tracks the memory of pending client requests per tenant.

    A tenant may hold no more than is still free (Choudhury and Hahne's dynamic threshold, 1998). So one flooding tenant
    gets half of the total, two get a third each, and there is always capacity for a newcomer. A tenant that holds
    nothing is admitted even if a large frame has overdrawn the total.

    Args:
        bytes_max, submissions_max: The limits for all clients together.
    """

    def __init__(self, bytes_max: int, submissions_max: int) -> None:
        self.bytes_max = bytes_max
        self.weight_min = max(1, bytes_max // submissions_max)
        """The minimum charge for a message. It keeps the number of small messages within ``submissions_max``."""
        self._bytes_of: dict[Hashable, int] = {}
        """The memory of each tenant that holds any."""
        self.bytes = 0
        """The sum of ``_bytes_of``."""

    def weight(self, size: int) -> int:
        """Return how much a message with a payload of ``size`` bytes counts against the memory quota."""
        return max(size, self.weight_min)

    def add(self, tenant: Hashable, size: int) -> None:
        """Charge ``size`` bytes to a tenant, or release them if ``size`` is negative."""
        self.bytes += size
        held = self._bytes_of.get(tenant, 0) + size
        if held:
            self._bytes_of[tenant] = held
        else:
            self._bytes_of.pop(tenant, None)

    def is_over_quota(self, tenant: Hashable) -> bool:
        held = self._bytes_of.get(tenant, 0)
        return held > 0 and held > self.bytes_max - self.bytes


class Rates:
    """A token-bucket rate limiter per tenant. Each bucket is stored as the time at which it will be full again.

    Args:
        commands_per_s, bytes_per_s: The limits for each tenant; 0 means no limit.
    """

    def __init__(self, commands_per_s: int, bytes_per_s: int) -> None:
        self._command_s = 1 / commands_per_s if commands_per_s else 0.0
        self._byte_s = 1 / bytes_per_s if bytes_per_s else 0.0
        self.are_limited = bool(commands_per_s or bytes_per_s)
        self._full_at_s: dict[Hashable, float] = {}

    def take(self, tenant: Hashable, commands: int, size: int, now_s: float) -> bool:
        """Return whether a request is within its client's rate limit, and if so charge it to the token bucket.

        A large request may overdraw the bucket.
        """
        full_at_s = max(self._full_at_s.pop(tenant, now_s), now_s)
        is_free = full_at_s < now_s + BURST_S
        if is_free:
            full_at_s += max(commands * self._command_s, size * self._byte_s)
        if len(self._full_at_s) >= _TENANTS_MAX:
            self._forget(now_s)
        self._full_at_s[tenant] = full_at_s
        return is_free

    def debt_s(self, tenant: Hashable, now_s: float) -> float:
        """Return how many seconds to stop reading from a tenant whose token bucket is more than half empty.

        The pause slows the client down before its requests have to be rejected.
        """
        return max(0.0, self._full_at_s.get(tenant, now_s) - now_s - BURST_S / 2)

    def _forget(self, now_s: float) -> None:
        self._full_at_s = {tenant: at_s for tenant, at_s in self._full_at_s.items() if at_s > now_s}
