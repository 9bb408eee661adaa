"""Scenario tests, fuzzers, the TLA+ model and mutants."""
