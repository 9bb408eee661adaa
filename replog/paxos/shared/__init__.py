"""State that every Paxos role reads: this node's position, its peers, the outbox and pending writes."""
