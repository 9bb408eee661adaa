"""Removes the lines that a correct program prints only on a slow or busy machine.

A test that compares a program's whole output must remove them first. Otherwise it asserts a time.
"""

import re

_STALL_EVENTS = ("turn_took_long", "process_paused", "disk_stalled", "election_timeout_grew")
_STALL_WARNING = rf"\S+ \[warning *\] (?:{'|'.join(_STALL_EVENTS)}) .*"
_SIMULATOR_PROGRESS = r"\d+ of \d+ seeds after \d+ s"
_LINES = re.compile(rf"^(?:{_STALL_WARNING}|{_SIMULATOR_PROGRESS})\n", re.MULTILINE)


def without_delay_reports(output: str) -> str:
    """Return ``output`` without an embedded replica's warnings about stalls and the simulator's progress lines."""
    return _LINES.sub("", output)
