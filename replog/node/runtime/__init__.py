"""The production implementation of the driver's ports, on trio and threads."""
