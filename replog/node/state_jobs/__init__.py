"""Schedule state flushes, scrubs and snapshot transfers (sans-IO)."""
