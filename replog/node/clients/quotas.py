"""What one tenant may take of a node over all his links: of its memory by itself, of its time at most so much a second.

Never: look at what is asked.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

BURST_S: Final = 1.0
"""So much of a tenant's rate may come at once."""
_TENANTS_MAX: Final = 4096


class MemoryQuota:
    """What is kept of what clients ask until it is done, by tenant (``access.Caller``).

    Nobody may have more than is still free. So one who sends more than is done has half of all, two have a third each,
    and there is always room for one who comes later (Choudhury and Hahne's dynamic threshold, 1998). Who has nothing
    here is let in even where a frame has taken more than there was.

    Parameters
    ----------
    bytes_max, submissions_max: of all clients together.
    """

    def __init__(self, bytes_max: int, submissions_max: int) -> None:
        self._bytes_max = bytes_max
        self.weight_min = max(1, bytes_max // submissions_max)
        """A small message counts as much as leaves room for no more than ``submissions_max``."""
        self._bytes_of: dict[Hashable, int] = {}
        self.bytes = 0

    def weight(self, size: int) -> int:
        """Of a message that carries so many bytes."""
        return max(size, self.weight_min)

    def add(self, tenant: Hashable, size: int) -> None:
        """So much more, or less, is kept for him."""
        self.bytes += size
        held = self._bytes_of.get(tenant, 0) + size
        if held:
            self._bytes_of[tenant] = held
        else:
            self._bytes_of.pop(tenant, None)

    def is_too_much(self, tenant: Hashable) -> bool:
        held = self._bytes_of.get(tenant, 0)
        return held > 0 and held > self._bytes_max - self.bytes


class Rates:
    """What each tenant has taken of the rates that are set: a token bucket, kept as the time at which it is full again.

    Parameters
    ----------
    commands_per_s, bytes_per_s: for each tenant; 0: as much as there is.
    """

    def __init__(self, commands_per_s: int, bytes_per_s: int) -> None:
        self._command_s = 1 / commands_per_s if commands_per_s else 0.0
        self._byte_s = 1 / bytes_per_s if bytes_per_s else 0.0
        self.are_limited = bool(commands_per_s or bytes_per_s)
        self._full_at_s: dict[Hashable, float] = {}

    def take(self, tenant: Hashable, commands: int, size: int, now_s: float) -> bool:
        """Whether the tenant may have these, which are then counted. What is larger than the bucket goes into debt."""
        full_at_s = max(self._full_at_s.pop(tenant, now_s), now_s)
        is_free = full_at_s < now_s + BURST_S
        if is_free:
            full_at_s += max(commands * self._command_s, size * self._byte_s)
        if len(self._full_at_s) >= _TENANTS_MAX:
            self._forget(now_s)
        self._full_at_s[tenant] = full_at_s
        return is_free

    def debt_s(self, tenant: Hashable, now_s: float) -> float:
        """How long until the tenant may have more, if half of its bucket is used up: it is better read later than
        refused."""
        return max(0.0, self._full_at_s.get(tenant, now_s) - now_s - BURST_S / 2)

    def _forget(self, now_s: float) -> None:
        self._full_at_s = {tenant: at_s for tenant, at_s in self._full_at_s.items() if at_s > now_s}
