"""Show the outcome of ``replog compact --erase``: its slot, and the data that can outlive a deleted row."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from replog.cli.kit.advice import with_endpoints
from replog.cli.kit.console import shown
from replog.cli.kit.printing import print_line, print_note
from replog.client import connect
from replog.errors import ReplogError
from replog.operations.admin.erasure import ErasureResult
from replog.operations.data.data_reader import DataReader, time_text
from replog.operations.data.json_log import part_names
from replog.wire.status import format_moment

_JOBS_TABLE: Final = ".jobs"
_CHECKPOINTS_TABLE: Final = "._checkpoints.headers"


class JobCounter:
    """Keeps the highest of several counts of each queue's jobs, including the dead ones, and of what logs retain.

    A job that ends during an erasure can stay in the erased files, so a count at the end alone would be too low.
    """

    def __init__(self, endpoints: Sequence[str], timeout_s: float) -> None:
        self._endpoints = endpoints
        self._timeout_s = timeout_s
        self.by_queue: dict[str, int] | None = {}
        """The number of jobs by queue, or None if a count has failed."""
        self.by_log: dict[str, dict[str, int]] = {}
        """For each log, the number of its ``checkpoints`` and of its ``trimmed_records`` that are not deleted yet."""
        self._checkpoints: dict[str, set[int]] = {}

    async def count(self) -> None:
        """Count the jobs now. A failure does not hold the erasure up."""
        if (counts := self.by_queue) is None:
            return
        try:
            async with connect(self._endpoints, name="replog compact") as client:
                reader = DataReader(client, timeout_s=self._timeout_s)
                tables = await reader.tables(count_max=0)
                for queue in part_names(tables, _JOBS_TABLE):
                    page = await reader.scan(f"{queue}.counts")
                    counts[queue] = max(counts.get(queue, 0), sum(row.row for row in page.rows))
                for log in part_names(tables, _CHECKPOINTS_TABLE):
                    await self._count_log(reader, log)
        except ReplogError:
            self.by_queue = None

    async def _count_log(self, reader: DataReader, log: str) -> None:
        checkpoints = self._checkpoints.setdefault(log, set())
        checkpoints.update(row.key for row in (await reader.scan(log + _CHECKPOINTS_TABLE)).rows)
        trimmed = sum(row.row["position"] - row.row["deleted"] for row in (await reader.scan(f"{log}.trim_point")).rows)
        trimmed = max(trimmed, self.by_log.get(log, {}).get("trimmed_records", 0))
        self.by_log[log] = {"checkpoints": len(checkpoints), "trimmed_records": trimmed}


def erasure_fields(
    erasure: ErasureResult, jobs: Mapping[str, int] | None, logs: Mapping[str, Any] = {}
) -> dict[str, Any]:
    """Return an erasure's fields for ``--json``. An incomplete erasure has no slot and no remaining records."""
    if not erasure.is_complete:
        return {"nodes": erasure.nodes, "erased_through": None, "left": None}
    mark = erasure.mark
    left = {
        "idempotency_keys": mark.idempotency_keys,
        "idempotency_keys_expire": time_text(mark.keys_expire_ms) if mark.idempotency_keys else None,
        "sessions": mark.sessions,
        "sessions_expire": time_text(mark.sessions_expire_ms) if mark.sessions else None,
        "timers": mark.timers,
        "jobs": jobs,
        "logs": None if jobs is None else logs,
        "unchecked_files": erasure.unchecked_files,
        "removed_members": erasure.removed,
    }
    return {"nodes": erasure.nodes, "erased_through": mark.slot, "left": left}


def print_erasure(erasure: ErasureResult, jobs: Mapping[str, int] | None, logs: Mapping[str, Any] = {}) -> None:
    """Print whether an erasure is complete, and what it has left."""
    if not erasure.is_complete:
        failed = ", ".join(node.node for node in erasure.nodes if node.problems)
        print_note(
            ("error:", "bold red"), f" the erasure is incomplete on {failed}. Nothing is lost; run the command again."
        )
        return
    print_line(
        f"Erased on every member: all calls up to slot {erasure.mark.slot:,}, and what they deleted or overwrote."
    )
    if lines := list(_left(erasure, jobs, logs)):
        print_line("These can still hold such data. Erase again once they are gone:")
    for line in lines:
        print_line(f"  {with_endpoints(line)}")


def warn_of_history(erasure: ErasureResult) -> None:
    """Print what an erasure means for replays, and where it does not reach."""
    print_note(
        ("warning:", "bold yellow"),
        f" `replog history` and `replog bisect` now need an older backup and the archive for the slots up to "
        f"{erasure.mark.slot:,}, and a newer backup for later ones; take one now. Older backups, the archive and text "
        'logs still hold the data. See "Erase personal data" in the manual.',
    )


def _left(erasure: ErasureResult, jobs: Mapping[str, int] | None, logs: Mapping[str, Any]) -> Iterator[str]:
    mark = erasure.mark
    if mark.idempotency_keys:
        expiry = format_moment(mark.keys_expire_ms)
        yield f"results for idempotency keys: {mark.idempotency_keys:,}; the last expires at {expiry}"
    if mark.sessions:
        yield (
            f"sessions with unacknowledged replies: {mark.sessions:,}; a client's next command or its close removes "
            f"them, and the last expires at {format_moment(mark.sessions_expire_ms)}"
        )
    if mark.timers:
        yield (
            f"pending timers: {mark.timers:,}, including any parked ones; see `replog timer list`. Remove your own "
            "with `replog timer cancel`; a queue or another recipe removes its timers with the job, schedule, lock or "
            "key"
        )
    if jobs is None:
        yield "checkpoints of logs and jobs in queues, which could not be counted; see `replog table list`"
        jobs = {}
    for queue, count in jobs.items():
        if count:
            name = shown(queue)
            yield f"jobs in {name}: {count:,}; a worker finishes them, or remove one with `replog call {name}.discard`"
    for log, counts in logs.items():
        if count := counts["checkpoints"]:
            yield (
                f"checkpoints of {shown(log)}: {count:,}; replog cannot look inside them. One that was taken before "
                "your store deleted the data is gone after the next checkpoint(trim=True)"
            )
        if count := counts["trimmed_records"]:
            yield f"trimmed records of {shown(log)} that were still being deleted: {count:,}"
    for node, files in erasure.unchecked_files.items():
        yield f"the file system's own entries on {node}, which replog cannot check: {', '.join(map(shown, files))}"
    if erasure.removed:
        yield f"the data directories of removed members, unless you have destroyed them: {', '.join(erasure.removed)}"
