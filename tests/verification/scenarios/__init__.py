"""Scenario tests: text files that script a simulated cluster and record its expected output."""
