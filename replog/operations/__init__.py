"""Procedures that administer a cluster and its data. They are built on the engine, which imports none of them."""
