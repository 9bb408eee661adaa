"""The tests that start processes, for the code that ``tests/unit/cli/support`` tests in one process."""
