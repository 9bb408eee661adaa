"""Record a node's inputs and outputs so that the run can be replayed."""
