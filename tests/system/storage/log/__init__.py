"""The tests that start processes, for the code that ``tests/unit/storage/log`` tests in one process."""
