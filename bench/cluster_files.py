"""Copy a cluster's files, and put them into the page cache as a server that has run for a long time has them."""

import os
import shutil
import threading
from pathlib import Path

from replog.process.operating_system import evict_from_cache
from replog.storage.state.cache_warming import warm_cache


def copy_cluster(source: Path, target: Path) -> None:
    """Copy a stopped local cluster without its addresses, and without the files by which a node refuses a copy.

    The copy leaves the page cache. Linux caches copied data in large units (folios), and a later write of one page
    would count as a write of its whole unit.
    """
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("n?.toml", "n?.log", "origin"))
    os.sync()
    for path in target.rglob("data.mdb"):
        with path.open("rb") as file:
            evict_from_cache(file.fileno(), 0, 0)


def sync_and_warm(folder: Path) -> None:
    """Write all dirty pages, and read the state files of the nodes in ``folder`` into the page cache.

    The kernel then writes no other system's pages during the next slice. The reads are needed because some virtual
    machines evict the pages of a cluster that waits for its turn. PostgreSQL keeps its data in its shared buffers.
    """
    os.sync()
    for path in folder.glob("**/state/data.mdb"):
        warm_cache(path, path.stat().st_size, threading.Event())
