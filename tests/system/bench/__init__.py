"""The tests that start processes, for the code that ``tests/unit/bench`` tests in one process."""
