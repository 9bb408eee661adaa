"""Framed TCP connections, dialing and DNS resolution."""
