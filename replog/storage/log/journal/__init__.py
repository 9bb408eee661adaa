"""The write-ahead journal (WAL) that makes log writes durable before they reach LMDB.

``Journal.append`` in ``file`` does the durable write (``O_DSYNC``, in place of fsync). ``store`` combines the journal
with LMDB and runs checkpoints, ``format`` defines the bytes, and ``recovery`` reads the journal after a crash.
"""
