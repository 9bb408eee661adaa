"""The shipping command has a deadline, and leaves no process behind."""

import os
import signal
from pathlib import Path

import trio

from replog.operations.backup.shipping import run_shipping_command

PATIENT_S = 60.0


async def test_a_failure_reports_the_exit_code_and_the_tail_of_stderr() -> None:
    failure = await run_shipping_command(["sh", "-c", "seq 100000 >&2; echo denied >&2; exit 7"], PATIENT_S)
    assert failure is not None
    assert not failure.is_timeout
    assert failure.reason.startswith("exited with code 7")
    assert len(failure.reason) < 300


async def test_a_command_that_hangs_times_out() -> None:
    failure = await run_shipping_command(["sleep", "1000"], 0.05)
    assert failure is not None
    assert failure.is_timeout


async def test_a_child_of_the_command_is_killed_even_if_it_ignores_sigterm(tmp_path: Path) -> None:
    """The child holds a named pipe open, so the end of that pipe shows that it has exited."""
    os.mkfifo(pipe := tmp_path / "pipe")
    script = f"(trap '' TERM; exec >{pipe}; echo up; exec sleep 100) & wait"
    keeper = os.open(pipe, os.O_RDWR)
    with trio.fail_after(PATIENT_S):
        async with trio.lowlevel.FdStream(os.open(pipe, os.O_RDONLY)) as stream:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_shipping_command, ["sh", "-c", script], PATIENT_S)
                assert await stream.receive_some() == b"up\n"
                os.close(keeper)
                nursery.cancel_scope.cancel()
            assert await stream.receive_some() == b""


async def test_a_daemon_that_inherits_stderr_does_not_delay_success(tmp_path: Path) -> None:
    """The command succeeds without waiting for a daemon that holds its stderr, as ssh's ControlPersist leaves."""
    pid_file = tmp_path / "pid"
    with trio.fail_after(PATIENT_S):
        assert await run_shipping_command(["sh", "-c", f"sleep 100 & echo $! >{pid_file}"], 2 * PATIENT_S) is None
    os.kill(int(pid_file.read_text()), signal.SIGKILL)
