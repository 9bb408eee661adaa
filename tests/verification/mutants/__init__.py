"""Mutation tests: known bugs as small text replacements, and the command that checks that each is caught."""
