"""Typed services."""
