"""Everything that a node keeps on disk: the Paxos log, the applied state and the data directory.

Where a write becomes durable:

- A log write (a promise or an accepted value) becomes durable in ``log/journal/file.py``: ``Journal.append`` does one
  ``pwrite`` to the write-ahead journal, which is opened with ``O_DSYNC`` (equivalent to a write plus fdatasync).
  ``log/group_commit.py`` batches concurrent writes into that one call. ``log/__init__.py`` lists the whole path.
- Applied state becomes durable later, in ``LmdbStateStore.flush`` (``state/lmdb_store.py``): one LMDB transaction with
  fsync. After a crash, the node replays the log from the last flush.
- Small metadata files become durable in ``write_durably`` (``files/atomic.py``): write, fsync, rename, fsync of the
  directory.

Sub-packages:
    log: The Paxos log: group commit, the write-ahead journal and the LMDB store behind it.
    state: The state machine's data, snapshots and backup files.
    datadir: The data directory: formatting, locking, identity, inspection and migration.
    lmdb: Opening LMDB files and checking their pages for corruption.
    files: Atomic writes, preallocation and fail-stop handling of write errors.
"""
