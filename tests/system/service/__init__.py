"""The tests that start processes, for the code that ``tests/unit/service`` tests in one process."""
