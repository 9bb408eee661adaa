"""The leader's unchosen batches. Only a ``RunAhead`` can see what they have written (L5).

A node's ``BatchProposer`` holds the only one. Queries, watches, status, backups and flushes all go through the
``Applier``, which knows nothing of this package. ``tests/repository/test_layers.py`` enforces that.
"""
