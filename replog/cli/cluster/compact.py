"""``replog compact``: return the free space inside the nodes' files to the disk, and erase deleted data."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Annotated

import trio
from cyclopts import Parameter

from replog.cli.kit.console import shown
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli.kit.printing import print_json, print_note, print_text, warn
from replog.cli.views.erasure_view import JobCounter, erasure_fields, print_erasure, warn_of_history
from replog.cli.views.progress import bytes_progress
from replog.cli.views.status_table import format_bytes
from replog.client.admin.requests import ask_cluster
from replog.errors import ConfigError, Refused
from replog.operations.admin.erasure import erase_cluster
from replog.operations.admin.file_compaction import CompactionResult, compact_node
from replog.wire.status import NodeStatus
lazy from replog.operations.backup.offline_compaction import compact_directory
lazy from replog.storage.datadir.ownership import ownership_warnings


def compact(
    directory: Path | None = None,
    /,
    *,
    node: Annotated[tuple[str, ...], Parameter(negative="", metavar="NODE")] = (),
    erase: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    abandon_archive: Annotated[bool, Parameter(negative=(), show_default=False)] = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 60.0,
    json: AsJson = False,
) -> int:
    """Return the space of deleted data to the disk (defragment), one node at a time, while the cluster serves.

    Each node copies its live rows into a new file, and deletes old log slots except those that the archive lacks. It
    needs no more space than its live data, and the free pages in its files count. A crash or Ctrl-C loses nothing. The
    timeout limits how long a node may make no progress. Exits with code 4 if a node was not compacted.

    Example: `replog compact --endpoints 10.0.0.1:7101`

    Args:
        directory: Compact the data directory of a stopped node instead.
        node: Compact only this node. May be repeated.
        erase: Make deletions final: leave nothing that was deleted or overwritten so far, and no earlier call, in any
            member's files. It needs every member, and reports the records that must stay. `history` and `bisect` then
            need a backup for the earlier slots.
        abandon_archive: With --erase, do not wait for an archiver that has stopped. Its archive cannot be continued.
    """
    report = (lambda _result: None) if json else _print_result
    if abandon_archive and not erase:
        raise ConfigError("--abandon-archive is an option of --erase.")
    if erase:
        if node or directory is not None:
            raise ConfigError(
                "--erase works on all members of a running cluster, so it takes no --node and no directory."
            )
        return trio.run(partial(_erase, endpoints, timeout, report, needs_archive=not abandon_archive, json=json))
    if directory is None:
        results = trio.run(partial(_compact_cluster, endpoints, node, timeout, report))
    elif node:
        raise ConfigError("specify either a data directory or --node, not both.")
    else:
        warn(*ownership_warnings(directory))
        with bytes_progress("compacting") as progress:
            results = [compact_directory(directory, progress)]
        report(results[0])
    if json:
        print_json({"nodes": results})
    return ExitCode.REFUSED if any(result.problems for result in results) else ExitCode.OK


async def _compact_cluster(
    endpoints: tuple[str, ...], wanted: tuple[str, ...], timeout_s: float, report: Callable[[CompactionResult], None]
) -> list[CompactionResult]:
    """Compact the members in turn, the leader last."""
    statuses = await ask_cluster(endpoints, timeout=min(timeout_s, 5.0))
    members = max(statuses.values(), key=lambda status: status.membership_version).members
    if unknown := [name for name in wanted if name not in members]:
        raise Refused(f"{', '.join(map(shown, unknown))} is not a member; the members are {', '.join(members)}.")
    answering = {status.node: (address, status) for address, status in statuses.items()}
    leaders = {status.node for status in statuses.values() if status.role == "leader"}
    results: list[CompactionResult] = []
    for name in sorted(dict.fromkeys(wanted or members), key=lambda name: name in leaders):
        if name in answering:
            results.append(await _compact_node(*answering[name], timeout_s))
        else:
            problem = "it does not answer; start it and compact again, or run `replog compact DIRECTORY` on its host."
            results.append(CompactionResult(node=name, problems=[problem]))
        report(results[-1])
    return results


async def _erase(
    endpoints: tuple[str, ...],
    timeout_s: float,
    report: Callable[[CompactionResult], None],
    *,
    needs_archive: bool,
    json: bool,
) -> int:
    async def erase_node(address: str, status: NodeStatus, through: int) -> CompactionResult:
        report(result := await _compact_node(address, status, timeout_s, through))
        return result

    jobs = JobCounter(endpoints, timeout_s)
    erasure = await erase_cluster(
        endpoints, erase_node, timeout_s=timeout_s, needs_archive=needs_archive, before_mark=jobs.count
    )
    if erasure.is_complete:
        await jobs.count()
    if json:
        print_json(erasure_fields(erasure, jobs.by_queue, jobs.by_log))
    else:
        print_erasure(erasure, jobs.by_queue, jobs.by_log)
    warn_of_history(erasure)  # an incomplete erasure has deleted the log of the other members too
    return ExitCode.OK if erasure.is_complete else ExitCode.REFUSED


async def _compact_node(address: str, status: NodeStatus, timeout_s: float, erase_through: int = 0) -> CompactionResult:
    with bytes_progress(f"compacting {status.node}") as progress:
        shown_progress = partial(_show_progress, progress)
        return await compact_node(
            address, status, timeout_s=timeout_s, on_progress=shown_progress, erase_through=erase_through
        )


def _show_progress(progress: Callable[[int, int], None], status: NodeStatus) -> None:
    if "state" in status.compaction.running:
        progress(status.compaction.copied_bytes, status.state_bytes - status.state_free_bytes)


def _print_result(result: CompactionResult) -> None:
    if result.state_bytes:
        print_text(
            f"{result.node}: state {format_bytes(result.state_bytes_before)} -> {format_bytes(result.state_bytes)}, "
            f"log {format_bytes(result.log_bytes_before)} -> {format_bytes(result.log_bytes)}"
        )
    for problem in result.problems:
        print_note(("error:", "bold red"), f" {result.node}: {shown(problem)}")
