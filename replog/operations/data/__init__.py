"""Reads, exports and repairs tables and timers without the application's code."""
