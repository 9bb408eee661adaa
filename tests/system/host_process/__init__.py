"""The tests that start processes, for the code that ``tests/unit/process`` tests in one process."""
