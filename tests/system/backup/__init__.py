"""The tests that start processes, for the code that ``tests/unit/backup`` tests in one process."""
