"""Tests of bootstrap mode."""
