"""Compatibility with released versions. ``make compat`` runs the whole suite; CONTRIBUTING.md describes it."""
