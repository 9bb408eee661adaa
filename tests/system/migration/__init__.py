"""Directories of the first release, migrated."""
