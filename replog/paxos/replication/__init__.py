"""Paxos phases 1 and 2, batching and linearizable reads.

The path of a write: ``batcher`` queues it, ``proposer`` sends an Accept, ``acceptor`` handles the Accept and replies
after its fsync, ``proposer`` counts the votes, and ``learner`` hands the chosen slot to the state machine.
"""
