"""Run a program whose stderr is a terminal."""

import errno
import os
import pty
import subprocess
import tempfile


def run_on_terminal(command: list[str], env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run ``command``, and return its stdout and everything that it wrote to the terminal.

    A progress bar is redrawn several times a second, so a slow run writes more than a terminal buffers. The terminal
    is therefore read while the program runs.
    """
    terminal, program_end = pty.openpty()
    with open(terminal, "rb", buffering=0), tempfile.TemporaryFile("w+") as stdout:
        with open(program_end, "wb"):
            process = subprocess.Popen(command, stdout=stdout, stderr=program_end, env=env)
        try:
            shown = _read_until_closed(terminal)
            process.wait()
        finally:
            process.kill()
            process.wait()
        stdout.seek(0)
        return subprocess.CompletedProcess(command, process.returncode, stdout.read(), shown.decode())


def _read_until_closed(terminal: int) -> bytes:
    shown = b""
    try:
        while chunk := os.read(terminal, 65_536):
            shown += chunk
    except OSError as error:
        if error.errno != errno.EIO:  # Linux reports the end of a terminal's output as EIO
            raise
    return shown
