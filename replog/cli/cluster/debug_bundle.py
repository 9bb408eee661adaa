"""``replog debug bundle``: collect diagnostics from all nodes in one file.

The bundle never contains commands, replies or rows, and it never overwrites an existing file.
"""

import gzip
import json as json_module
import os
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import trio
from cyclopts import Parameter

from replog.cli.kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.cli.kit.printing import print_json, print_line, print_note
from replog.cli.views.slow_slots_view import answered
from replog.client.admin.status_poll import ClusterObservation, ask_part, poll_cluster, report_fields


def bundle(
    file: Annotated[Path | None, Parameter(metavar="FILE")] = None,
    *,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 5.0,
    json: AsJson = False,
) -> None:
    """Collect diagnostics from all nodes in one file: status, settings, events, metrics and ten minutes of history.

    The file contains addresses, paths and counts, but no commands, replies or rows. The text of a paused migration or
    an index mismatch can name a row's key and quote an exception. Read the file with `zcat FILE`.

    Example: `replog debug bundle incident.json.gz`

    Args:
        file: The file to create, which must not exist. Defaults to replog-debug-DATE-TIME.json.gz.
    """
    now = datetime.now(UTC)
    path = file or Path(f"replog-debug-{now:%Y%m%d-%H%M%S}.json.gz")
    observation, diagnostics = trio.run(_gather, endpoints, timeout)
    silent = [member.node for member in observation.report.members if member.node not in diagnostics]
    whole = {"schema": 1, "at": now.isoformat(), "report": report_fields(observation.report), "nodes": diagnostics}
    data = gzip.compress(json_module.dumps(whole, indent=1).encode(), mtime=0)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as stream:
            stream.write(data)
    except OSError as error:
        path.unlink()  # a partial file would make a retry fail
        raise OSError(error.errno, error.strerror, str(path)) from None
    if json:
        print_json({"file": str(path), "bytes": len(data), "nodes": sorted(diagnostics), "silent": silent})
        return
    print_line(str(path))
    if silent:
        print_note(f"without {', '.join(silent)}, which could not be queried; `replog status` says why.")


async def _gather(endpoints: tuple[str, ...], timeout_s: float) -> tuple[ClusterObservation, dict[str, Any]]:
    """Return the cluster's status and each reachable node's diagnostics. Raise ``Unavailable`` if none responds."""
    observation = answered(await poll_cluster(endpoints, timeout_s=timeout_s))
    return observation, await ask_part(observation.addresses.values(), "debug", timeout_s=timeout_s)
