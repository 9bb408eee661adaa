"""Message types and framing for the network protocol. This package performs no I/O."""
