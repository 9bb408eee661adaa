"""Benchmark output: tables, result files and charts."""
