"""Tests changes of a service as the simulator tests consensus: with seeded random cases and an independent model."""
