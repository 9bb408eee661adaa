"""The tests that start processes, for the code that ``tests/unit/client/threads`` tests in one process."""
