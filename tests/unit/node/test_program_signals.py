"""An exception from the host's signal handler reaches the host, and never counts as a command or disk error."""

import signal
from pathlib import Path

import pytest

from replog.errors import StorageError
from replog.storage.files.fail_stop import Failure


def test_a_write_interrupted_by_a_signal_handler_is_not_a_disk_error(tmp_path: Path) -> None:
    """The store reports an interruption, not a disk error, but it still refuses further writes."""
    failure = Failure()
    with pytest.raises(SystemExit):
        raise failure.of(tmp_path, SystemExit(signal.SIGTERM))
    with pytest.raises(StorageError, match=r"was interrupted .* Start it again"):
        failure.refuse()
