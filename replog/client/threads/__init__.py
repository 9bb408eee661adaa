"""What ``replog.blocking`` is built on: the client's background thread, and the calls of other threads."""
