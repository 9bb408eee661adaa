"""The events that the sans-IO driver receives, and the interfaces (ports) through which it requests I/O."""
