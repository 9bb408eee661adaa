"""The tests that start processes, for the code that ``tests/unit/net`` tests in one process."""
