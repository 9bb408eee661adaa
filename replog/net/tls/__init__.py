"""Mutual TLS for connections between nodes and from clients."""
