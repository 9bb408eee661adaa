"""Replays slots whose form no leader writes any more: those of log format 3, and those with digest certificates."""
