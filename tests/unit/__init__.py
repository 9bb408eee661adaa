"""Tests of single packages, in directories that mirror the source."""
