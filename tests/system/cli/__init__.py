"""The tests that start processes, for the code that ``tests/unit/cli`` tests in one process."""
