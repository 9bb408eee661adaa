"""Run the command that ships an archive segment, with a deadline.

The command runs in its own process group, so that a timeout also ends the programs that a wrapper script started.
"""

import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import attrs
import trio

_GRACE_S: Final = 2.0
"""How long a command may take to exit after SIGTERM, and again after SIGKILL."""
_DRAIN_S: Final = 0.2
"""How long to keep reading stderr after the exit. A daemon that the command left behind may hold the pipe open."""
_STDERR_BYTES_MAX: Final = 200


@attrs.frozen
class Failure:
    """Why the command that uploads an archive segment failed, as a phrase that follows the program's name."""

    reason: str
    is_timeout: bool = False


async def run_shipping_command(words: Sequence[str], timeout_s: float) -> Failure | None:
    """Run a command, and return None if it exits with 0 in time. End its process group on a timeout or cancellation."""
    try:
        process = await trio.lowlevel.open_process(
            words, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, start_new_session=True
        )
    except OSError as error:  # the program is being replaced, or memory is short
        return Failure(f"can't be run: {error.strerror}")
    assert process.stderr is not None
    tail = bytearray()
    code = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_keep_tail, process.stderr, tail)
        try:
            with trio.move_on_after(timeout_s):
                code = await process.wait()
        finally:
            if code is None:
                await _end_group(process)
        nursery.cancel_scope.deadline = trio.current_time() + _DRAIN_S
    match code:
        case 0:
            return None
        case None:
            how = f"did not finish within {timeout_s:g} s and was killed"
        case _:
            how = f"exited with code {code}" if code > 0 else f"was killed by signal {-code}"
    output = tail.decode(errors="replace").strip()
    return Failure(f"{how}: {output}" if output else how, is_timeout=code is None)


async def _keep_tail(stream: trio.abc.ReceiveStream, tail: bytearray) -> None:
    async with stream:
        async for data in stream:
            tail[:] = (tail + data)[-_STDERR_BYTES_MAX:]


async def _end_group(process: trio.Process) -> None:
    for number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, number)
        with trio.move_on_after(_GRACE_S, shield=True):
            await process.wait()
