"""Verified replies: while nodes run different code, reveal only results that a certificate covers (sans-IO)."""
