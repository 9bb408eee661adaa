"""Finds the code that a state machine runs, and checks that the files on disk are that code."""
