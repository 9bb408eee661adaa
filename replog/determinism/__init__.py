"""Detects nondeterministic calls in commands, for the sandbox, the simulator and ``replog dev``."""
