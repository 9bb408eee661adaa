"""The tests that start processes, for the code that ``tests/unit/storage/state`` tests in one process."""
