"""Everything that a node keeps on disk: the Paxos log, the applied state and the data directory."""
