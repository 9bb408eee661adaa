"""The tests that start processes, for the code that ``tests/unit/storage`` tests in one process."""
