"""The tests that start processes, for the code that ``tests/unit/node/runtime`` tests in one process."""
