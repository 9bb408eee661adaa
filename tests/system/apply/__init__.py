"""The tests that start processes, for the code that ``tests/unit/apply`` tests in one process."""
