"""Benchmarks for replog, run with ``python -m bench``. They report figures and enforce no performance thresholds."""
