"""The production implementation of the driver's I/O interfaces, on trio and threads."""
