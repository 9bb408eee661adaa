"""Imports the files that PostgreSQL, the sqlite3 shell and pandas write."""
