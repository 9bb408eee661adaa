"""Load generation: replog's load generator, and the plan and report formats common to all generators."""
