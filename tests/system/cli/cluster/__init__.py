"""The tests that start processes, for the code that ``tests/unit/cli/cluster`` tests in one process."""
