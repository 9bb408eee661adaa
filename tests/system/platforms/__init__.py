"""Tests that imitate other operating systems on Linux."""
