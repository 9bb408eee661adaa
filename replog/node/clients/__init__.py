"""Per-client queues, quotas, reads and subscriptions on a node (sans-IO)."""
