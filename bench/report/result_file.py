"""Result files: everything that was measured, and everything needed to measure it again."""

from __future__ import annotations

import json
import math
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import attrs

from bench.errors import BenchError
from bench.interpreter import this_build
from bench.load.measurement import Series
from replog.cli_kit import note

from .machine import describe_machine, describe_versions

SCHEMA = 1
_FORM: dict[str, type] = {
    "command": str,
    **dict.fromkeys(("machine", "systems", "settings"), dict),
    **dict.fromkeys(("summaries", "rounds", "facts"), list),
}
"""What pictures are drawn from."""


@contextmanager
def result_file(
    command: str,
    *,
    results: Path,
    data: Path,
    settings: dict[str, Any],
    failures: Sequence[str],
    series: Sequence[Series] = (),
    facts: Sequence[dict[str, Any]] = (),
    systems: dict[str, dict[str, Any]] | None = None,
    ratios: Sequence[dict[str, Any]] = (),
) -> Iterator[None]:
    """Write one result file; inside, the figures are shown, and then it is said where the file is.

    Neither is lost with the other: a full disk takes no table, and a reader who has gone (``| head``) no file.

    Parameters
    ----------
    command: which measurement.
    results: folder of result files, made if it is not there.
    data: where the measured clusters kept their data.
    settings: the options it was run with.
    series: measured windows, summed up and each for itself.
    facts: rows of measurements that are no load windows (a commit's cost, a recovery's time).
    systems: version and durability of each system.
    ratios: ratios between the series, with their confidence intervals.
    failures: a sentence for each window that gave no result; whoever has none to give has not asked ``keep_found``.
    """
    path = results / f"{datetime.now(UTC):%Y%m%dT%H%M%S}-{command}.json"
    try:
        content = {
            "schema": SCHEMA,
            "command": command,
            "command_line": ["python", "-m", "bench", *sys.argv[1:]],
            "taken_at": datetime.now(UTC).isoformat(timespec="seconds"),
            "machine": describe_machine(data),
            "interpreter": attrs.asdict(this_build()),
            "versions": describe_versions(),
            "systems": systems or {},
            "settings": settings,
            "summaries": [each.summary() | {"work": each.plan.work, "label": each.label} for each in series],
            "rounds": [one.as_json() | {"label": each.label} for each in series for one in each.rounds],
            "facts": list(facts),
            "ratios": list(ratios),
            "failures": list(failures),
        }
        _write_whole(path, json.dumps(finite(content), indent=1, default=str) + "\n")
    finally:
        yield
    note(f"result file: {path}")


def _write_whole(path: Path, text: str) -> None:
    """All of it or nothing: half a file would be in the way of ``plot``."""
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_suffix(".partial")
    try:
        partial.write_text(text)
        partial.rename(path)
    finally:
        partial.unlink(missing_ok=True)


def read_result(path: Path) -> dict[str, Any]:
    """Read one; raises ``BenchError`` if it is not one that this version writes."""
    try:
        content = json.loads(path.read_text())
    except (OSError, ValueError, RecursionError) as error:
        raise BenchError(f"{path} can't be read as a result file: {error}.") from error
    if not isinstance(content, dict):
        raise BenchError(f"{path} is no result file.")
    if content.get("schema") != SCHEMA:
        raise BenchError(f"{path} has schema {content.get('schema')}, this version reads {SCHEMA}; measure again.")
    if lacking := [name for name, kind in _FORM.items() if not isinstance(content.get(name), kind)]:
        raise BenchError(f"{path} is no whole result file: it lacks {', '.join(lacking)}.")
    return content


def latest_results(results: Path) -> dict[str, dict[str, Any]]:
    """The newest result of each command in ``results``, without what is none."""
    found = {}
    for path in sorted(results.glob("*.json")):
        try:
            content = read_result(path)
        except BenchError as error:
            note(f"left out: {error}")
        else:
            found[content["command"]] = content
    return found


def finite(value: Any) -> Any:
    """JSON has no NaN: a percentile of nothing is null."""
    match value:
        case float() if not math.isfinite(value):
            return None
        case dict():
            return {key: finite(item) for key, item in value.items()}
        case list() | tuple():
            return [finite(item) for item in value]
    return value
