"""Commands that run or inspect nodes on this host."""
