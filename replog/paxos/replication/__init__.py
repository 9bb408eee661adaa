"""Paxos phases 1 and 2: the acceptor, proposer and learner, batching and linearizable reads."""
