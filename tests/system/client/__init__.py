"""The tests that start processes, for the code that ``tests/unit/client`` tests in one process."""
