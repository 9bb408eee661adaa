"""Replays the logs of the first release (log format 3). No other cluster runs this code."""
