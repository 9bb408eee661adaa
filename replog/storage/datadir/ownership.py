"""Detects that root is writing to another user's directory, as under ``sudo``."""

import os
import shlex
import sys
from contextlib import suppress
from pathlib import Path

from .layout import IDENTITY_FILE


def ownership_warnings(directory: Path) -> list[str]:
    """Return a warning with the repairing command, if the directory's user could not open what this process writes."""
    # The mount point of a volume may belong to root, so the identity file is the better evidence.
    for path in (directory / IDENTITY_FILE, directory):
        with suppress(OSError):
            if sys.platform != "win32" and os.geteuid() == 0 and (owner := path.stat()).st_uid:
                command = shlex.join(["chown", "-R", f"{owner.st_uid}:{owner.st_gid}", str(directory.resolve())])
                return [
                    f"this command runs as root, so the owner of {directory} cannot open the files that it creates. "
                    f"When it has ended, run: {command}"
                ]
    return []
