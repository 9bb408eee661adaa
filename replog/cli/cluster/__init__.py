"""Commands that administer a running cluster."""
