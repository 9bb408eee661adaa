"""Leader election and failure detection."""
