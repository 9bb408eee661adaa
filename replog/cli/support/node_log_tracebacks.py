"""Reads the state machine's tracebacks from the log files of a local cluster, for ``replog dev`` to print."""

from __future__ import annotations

import json
import linecache
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

_FRAME_LINE: Final = re.compile(r'  File "(.+)", line (\d+), in .+')


class TracebackReader:
    """Follows the log files in a directory, skipping what they already contain when the reader is created."""

    def __init__(self, folder: Path | None) -> None:
        self._offsets = {path.name: path.lstat().st_size for path in folder.glob("*.log")} if folder else {}

    def read_new(self, paths: Iterable[Path]) -> Iterator[str]:
        """Yield a text for each ``apply_failed`` or ``query_failed`` event that was logged since the last call."""
        for path in paths:
            for line in self._new_lines(path):
                try:
                    event = json.loads(line)
                except ValueError:
                    continue  # the state machine may print to the same file
                if isinstance(event, dict) and event.get("event") in ("apply_failed", "query_failed"):
                    yield _describe(event)

    def _new_lines(self, path: Path) -> list[bytes]:
        offset = self._offsets.get(path.name, 0)
        try:
            with path.open("rb") as file:
                if path.stat().st_size < offset:  # the file was truncated or replaced
                    offset = 0
                file.seek(offset)
                data = file.read()
        except OSError:
            return []
        complete = data[: data.rfind(b"\n") + 1]
        self._offsets[path.name] = offset + len(complete)
        return complete.splitlines()


def _describe(event: dict[str, Any]) -> str:
    """Format an event as a heading and a traceback, with the source line under each frame."""
    function = event["event"].removesuffix("_failed")
    heading = f"{event.get('node')}: {function} raised {event.get('error')}"
    if "slot" in event:
        heading += f" in slot {event['slot']}"
    if event.get("suppressed"):
        heading += f" (earlier failures not shown: {event['suppressed']})"
    lines = [heading]
    for line in str(event.get("stack", "")).splitlines():
        lines.append(line)
        if (frame := _FRAME_LINE.fullmatch(line)) and (source := linecache.getline(frame[1], int(frame[2])).strip()):
            lines.append(f"    {source}")
    return "\n".join(lines)
