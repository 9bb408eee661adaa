"""A node's listeners, peer connections and connection limits."""
