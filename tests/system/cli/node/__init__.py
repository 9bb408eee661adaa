"""The tests that start processes, for the code that ``tests/unit/cli/node`` tests in one process."""
