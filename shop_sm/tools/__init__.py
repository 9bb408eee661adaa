"""Data import and the replica audit."""
