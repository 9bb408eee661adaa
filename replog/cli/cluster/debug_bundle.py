"""``replog debug bundle``: what all nodes know of themselves, in one file, for whoever looks for a cause.

Never: gather what commands, answers or the state hold; write over a file.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from cyclopts import Parameter

from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout

if TYPE_CHECKING:
    from replog.client.admin.status_poll import ClusterObservation


def bundle(
    file: Annotated[Path | None, Parameter(metavar="FILE")] = None,
    *,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 5.0,
    json: AsJson = False,
) -> None:
    """Gather what all nodes know of themselves in one file: status, settings, events, metrics, the last ten minutes.

    It holds addresses, paths and counts, and nothing of what commands, answers or the state hold. `zcat FILE` shows it.

    Parameters
    ----------
    file
        Must not be there yet; replog-debug-DATE-TIME.json.gz in this folder if left out.
    """
    import gzip
    import json as json_module
    import os
    from datetime import UTC, datetime

    import trio

    from replog.cli_kit.printing import note, print_json, print_line

    now = datetime.now(UTC)
    path = file or Path(f"replog-debug-{now:%Y%m%d-%H%M%S}.json.gz")
    sight, told = trio.run(_gather, endpoints, timeout)
    silent = [member.node for member in sight.report.members if member.node not in told]
    whole = {"schema": 1, "at": now.isoformat(), "report": _report(sight), "nodes": told}
    data = gzip.compress(json_module.dumps(whole, indent=1).encode(), mtime=0)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as stream:
            stream.write(data)
    except OSError as error:
        path.unlink()  # a half one would be in the way of the next
        raise OSError(error.errno, error.strerror, str(path)) from None
    if json:
        print_json({"file": str(path), "bytes": len(data), "nodes": sorted(told), "silent": silent})
        return
    print_line(str(path))
    if silent:
        note(f"without {', '.join(silent)}, which did not answer.")


async def _gather(endpoints: tuple[str, ...], timeout_s: float) -> tuple[ClusterObservation, dict[str, Any]]:
    """Raises ``Unavailable`` if nobody answers."""
    from replog.cli.support.slow_slots_view import answered
    from replog.client.admin.status_poll import ask_part, look

    sight = answered(await look(endpoints, timeout_s=timeout_s))
    addresses = [member.address for member in sight.report.members if member.up]
    return sight, await ask_part(addresses, "debug", timeout_s=timeout_s)


def _report(sight: ClusterObservation) -> dict[str, Any]:
    from replog.client.admin.status_poll import report_fields

    return report_fields(sight.report)
