"""Imports, exports and the replica audit."""
