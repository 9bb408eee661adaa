"""The tests that start processes, for the code that ``tests/unit/cli_kit`` tests in one process."""
