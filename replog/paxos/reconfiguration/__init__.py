"""Membership changes."""
