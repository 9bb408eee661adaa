"""Durable timers: commands that the state machine schedules for a later log time."""
