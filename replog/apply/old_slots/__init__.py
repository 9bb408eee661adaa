"""Replays the slots of earlier releases: those of log format 3, and those with digest certificates."""
