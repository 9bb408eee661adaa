"""Fuzzers for network input and event order: ``make fuzz``."""
