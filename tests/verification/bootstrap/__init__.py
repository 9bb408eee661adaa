"""A model of bootstrap mode that runs the real decision."""
