"""The tests that start processes, for the code that ``tests/unit/admin_http`` tests in one process."""
