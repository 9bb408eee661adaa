"""Charts of benchmark result files, each drawn in a light and a dark theme."""
