"""The built-in queries, which a node answers for a tool that lacks the service's classes. ``routes`` lists them all."""
