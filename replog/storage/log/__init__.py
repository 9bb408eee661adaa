"""The durable Paxos log: promises, accepted values and the membership.

The path of a write, from the node to the disk:

1. ``writer.LogWriter`` queues the write for the log thread. If that thread is idle and the disk is fast, the caller's
thread does the write instead.
2. ``group_commit.GroupCommit`` combines all queued writes into one group (group commit).
3. ``journal.store.JournaledLogStore.write`` reserves space in LMDB and passes the group to the write-ahead journal.
4. ``journal.file.Journal.append`` writes it with one ``pwrite`` on an ``O_DSYNC`` descriptor. **The write is durable
when this call returns**; there is no separate fsync. Only then may the node acknowledge it (P1).
5. Later, a journal checkpoint copies the journaled writes into ``lmdb_store.LmdbLogStore`` in one transaction.

If the journal is disabled or a group is too large for it, the group goes straight to LMDB and becomes durable with the
fsync of that commit (``LmdbLogStore._transact``).
"""
