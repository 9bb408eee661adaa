"""The tests that start processes, for the code that ``tests/unit/local_cluster`` tests in one process."""
