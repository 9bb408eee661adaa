"""The tests that start processes, for the code that ``tests/unit/cli/data`` tests in one process."""
