"""Compacts the files of running nodes, erases deleted data from them, and combines their statistics."""
