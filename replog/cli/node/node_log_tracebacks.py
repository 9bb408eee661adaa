"""Reads the state machine's tracebacks and warnings from the log files of a local cluster, for ``replog dev``."""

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
        linecache.checkcache()  # the source may have changed since an earlier reader quoted it
        self._offsets = {path.name: path.lstat().st_size for path in folder.glob("*.log")} if folder else {}
        self._warned: set[object] = set()

    def read_new(self, paths: Iterable[Path]) -> Iterator[str]:
        """Yield a text for each failure that was logged since the last call, and for each warning that is new."""
        for path in paths:
            for line in self._new_lines(path):
                try:
                    event = json.loads(line)
                except ValueError:
                    continue  # the state machine may print to the same file
                match event:
                    case {"event": "apply_failed" | "query_failed"}:
                        yield _describe(event)
                    case {
                        "event": "nondeterminism_detected",
                        "reason": str(reason),
                        "file": str(file),
                        "line": int(number),
                    }:
                        source = linecache.getline(file, number).strip()
                        yield from self._once(reason, f"NondeterminismWarning: {reason}\n    {source}")
                    case {"event": "command_took_long", "method": str(method), "seconds": seconds}:
                        yield from self._once(
                            method,
                            f"slow command: {method} took {seconds} s. The leader answers no other call meanwhile; "
                            "split the work into several commands",
                        )

    def _once(self, subject: str, text: str) -> Iterator[str]:
        """Yield a warning, unless another node has logged the same."""
        if subject not in self._warned:
            self._warned.add(subject)
            yield text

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
        frame = _FRAME_LINE.fullmatch(line)
        if frame is None:
            continue
        source = linecache.getline(frame[1], int(frame[2])).strip()
        if source:
            lines.append(f"    {source}")
    return "\n".join(lines)
