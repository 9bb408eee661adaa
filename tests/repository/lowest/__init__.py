"""Checks that the built wheel works with the lowest dependency versions that pyproject.toml allows."""
