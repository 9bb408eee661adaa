"""Client sessions, which make a retried command run only once."""
