"""The tests that start processes, for the code that ``tests/unit/node`` tests in one process."""
