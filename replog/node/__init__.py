"""One running replica: the Paxos core together with its storage, its peer connections and its clients."""
