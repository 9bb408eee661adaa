"""The tests that start processes, for the code that ``tests/unit/storage/files`` tests in one process."""
