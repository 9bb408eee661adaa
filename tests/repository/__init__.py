"""Tests of the repository itself: layering, packaging, types and documentation."""
