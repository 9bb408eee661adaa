"""The file formats of ``replog table import`` and ``replog table export``."""
