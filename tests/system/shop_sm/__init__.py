"""The tests that start processes, for the code that ``tests/unit/shop_sm`` tests in one process."""
