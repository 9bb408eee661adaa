"""The tests that start processes, for the code that ``tests/unit/determinism`` tests in one process."""
