"""Generate ``format_4_directory.tar.xz``: a data directory in log format 4, which has no journal.

Run this script against commit 0762f5d, not against the current code:

    PYTHONPATH=<checkout> python tests/unit/storage/format_4_directory.py OUTPUT.tar.xz
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from crc32c import crc32c
from replog.directory.layout import format_directory, open_directory
from replog.log.space import MIB, LogLimits
from replog.state.store import LmdbStateStore

from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot


def write_directory(path: Path) -> None:
    """Write a directory with twelve accepted slots (ten chosen, two compacted) and a promise above their ballot."""
    members = Membership(1, (NodeId(1), NodeId(2), NodeId(3)))
    format_directory(path, node=NodeId(1), cluster=b"cluster of tests", membership=members)
    held = open_directory(path)
    log = held.open_log(LogLimits(map_step_bytes=MIB, reserve_bytes=0))
    log.recover()
    ballot = Ballot(3, NodeId(1))
    values = [b"value %d" % slot * 40 for slot in range(1, 13)]
    records = tuple(AcceptedSlot(Slot(slot), ballot, crc32c(value), value) for slot, value in enumerate(values, 1))
    log.write([LogWrite(ballot, records, Slot(10), Membership(2, (NodeId(1), NodeId(2)), (NodeId(3),)))])
    log.compact(Slot(2), slots_max=10)
    log.write([LogWrite(Ballot(7, NodeId(2)), (), None)])
    log.close()
    LmdbStateStore.open(held.state_path, map_step_bytes=MIB).close()
    held.close()


def _plain(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        directory = Path(folder) / "old"
        write_directory(directory)
        with tarfile.open(sys.argv[1], "w:xz") as archive:
            archive.add(directory, "old", filter=_plain)
