"""The tests that start processes, for the code that ``tests/unit/sim`` tests in one process."""
