"""Process-wide concerns: resource limits, logging and fork safety."""
