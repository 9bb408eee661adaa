"""One simulated node process and its ports."""
