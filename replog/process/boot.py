"""Identifies the current boot of the operating system. File contents that were not fsynced are reliable within one."""

from __future__ import annotations

import ctypes
import secrets
import sys
from pathlib import Path
from typing import Final

_LINUX_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


def boot_id() -> bytes:
    """Return a value that changes at every boot. If the system does not tell, it changes at every call."""
    try:
        found = _macos_boot_id() if sys.platform == "darwin" else _LINUX_BOOT_ID.read_bytes()
    except (OSError, AttributeError):
        found = b""
    return found.strip() or secrets.token_bytes(16)


def _macos_boot_id() -> bytes:
    value = ctypes.create_string_buffer(64)
    size = ctypes.c_size_t(len(value))
    has_failed = ctypes.CDLL(None).sysctlbyname(b"kern.bootsessionuuid", value, ctypes.byref(size), None, 0)
    return b"" if has_failed else value.value
