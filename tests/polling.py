"""Wait in a thread for a condition that another thread or process makes true."""

from __future__ import annotations

import time
from collections.abc import Callable

DEADLINE_S = 60.0


def wait_until(holds: Callable[[], object], what: str = "") -> None:
    """Poll until the condition holds. Fail after a deadline that a busy machine does not reach."""
    deadline_s = time.monotonic() + DEADLINE_S
    while not holds():
        assert time.monotonic() < deadline_s, f"not within {DEADLINE_S:.0f} s: {what or holds}"
        time.sleep(0.002)
