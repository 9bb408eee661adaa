"""The driver's input events and output ports (sans-IO)."""
