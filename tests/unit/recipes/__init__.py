"""The recipes: key-value store, locks and queue."""
