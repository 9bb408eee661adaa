"""The file in which a stopping archiver records that the cluster had no later slot.

An idle cluster writes no slots, so the segments alone cannot tell it from an archiver that has failed. Suppose that the
last command ran at 18:00, and the archiver stopped at 18:10. With the mark, a restore to 18:05 is known to be complete.
"""

from pathlib import Path
from typing import Final

import msgspec

from replog.errors import Damaged
from replog.storage.files.atomic import write_durably
from replog.storage.log.records import seal, unseal

IDLE_FILE: Final = "idle-until"
_KEY: Final = IDLE_FILE.encode()


class IdleMark(msgspec.Struct, frozen=True):
    """At the log time ``until_ms``, the cluster's last slot was still ``slot``.

    Attributes:
        time_ms: The log time at ``slot``. It tells the logs of clusters with the same name and id apart.
    """

    cluster_id: str
    slot: int
    time_ms: int
    until_ms: int


def write_idle_mark(folder: Path, mark: IdleMark) -> None:
    """Replace the mark of the archive ``folder``. Raises ``OSError``."""
    write_durably(folder / IDLE_FILE, seal(_KEY, msgspec.msgpack.encode(mark)))


def idle_until_ms(folder: Path, cluster_id: str, slot: int, time_ms: int) -> int:
    """Return the log time until which a log is known to have ended with ``slot``, or 0. Raises ``OSError``."""
    try:
        mark = msgspec.msgpack.decode(unseal(_KEY, (folder / IDLE_FILE).read_bytes()), type=IdleMark)
    except FileNotFoundError, Damaged:
        return 0
    is_same_end = (mark.cluster_id, mark.slot, mark.time_ms) == (cluster_id, slot, time_ms)
    return mark.until_ms if is_same_end else 0
