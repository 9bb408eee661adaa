"""Microbenchmarks of individual replog components. They import the library's internal modules."""
