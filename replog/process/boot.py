"""Identifies the current boot of the operating system. File contents that were not fsynced are reliable within one."""

import secrets
import sys
from pathlib import Path
from typing import Final

from .operating_system import sysctl_text

_LINUX_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


def boot_id() -> bytes:
    """Return a value that changes at every boot. If the system does not tell, it changes at every call."""
    try:
        found = sysctl_text("kern.bootsessionuuid") if sys.platform == "darwin" else _LINUX_BOOT_ID.read_bytes()
    except OSError, AttributeError:
        found = b""
    return found.strip() or secrets.token_bytes(16)
