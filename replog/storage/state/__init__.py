"""The applied state: the state machine's data, the client sessions and the last applied slot.

Applied changes are buffered in memory (``write_buffer``). They become durable in ``LmdbStateStore.flush``
(``lmdb_store``), which writes all three parts in one LMDB transaction with fsync, so they always agree. Replies to
clients do not wait for a flush: commands are already durable in the log, and are replayed after a crash.

The package also sends and receives snapshots, and reads and writes backup files.
"""
