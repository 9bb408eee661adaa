"""Bugs in follower reads, ``min_slot``, fencing tokens and leader priority."""

from .mutation import Change, Mutant

FOLLOWER = "paxos/replication/follower_reads.py"
LEADER = "paxos/replication/read_index.py"
READ_ROUNDS = "paxos/replication/read_rounds.py"
REPLICA = "paxos/replica.py"
PRIORITY = "paxos/leader/priority.py"
NODE_READS = "node/clients/reads.py"
LONG_READS = "node/clients/long_reads.py"
SNAPSHOTS = "apply/execution/snapshots.py"
LONG_TESTS = ("tests/unit/node/clients/test_long_reads.py",)
ROLE_TESTS = ("tests/unit/paxos/replication/test_follower_reads.py",)
LEADER_TESTS = ("tests/unit/paxos/replication/test_read_index.py",)
PRIORITY_TESTS = ("tests/unit/paxos/leader/test_priority.py",)
CUT_TESTS = ("tests/unit/sim/test_cut_links.py",)

MUTANTS = (
    Mutant(
        "a confirmed round also answers the reads of the later rounds in flight",
        18,
        (
            Change(
                READ_ROUNDS,
                "self.in_flight[0][0] <= answered <= self.number",
                "(finished or self.in_flight[0][0] <= answered <= self.number)",
            ),
        ),
    ),
    Mutant(
        "leadership moves to a voter that reaches the same voters",
        0,
        (Change(PRIORITY, "own < set(", "own <= set("),),
        tests=CUT_TESTS,
    ),
    Mutant(
        "priority moves leadership to a voter that reaches fewer",
        0,
        (Change(PRIORITY, " if node not in self._distrusted_until", ""),),
        tests=CUT_TESTS,
    ),
    Mutant(
        "priority moves leadership back as soon as a flapping link heals",
        0,
        (Change(PRIORITY, "HEALED_WAITS: Final = 5", "HEALED_WAITS: Final = 0"),),
        tests=CUT_TESTS,
    ),
    Mutant(
        "a follower uses its own commit position as the read index",
        17,
        (
            Change(
                REPLICA,
                "        return self._follower_reads.read(read_id)\n",
                "        from .effects import ReadReady\n\n"
                "        self._outbox.reads.append(ReadReady(self._local_state.chosen_through, (read_id,)))\n",
            ),
        ),
    ),
    Mutant(
        "a follower's read joins a request that was already sent",
        18,
        (
            Change(
                READ_ROUNDS,
                "self.waiting.append(read_id)",
                "(self.in_flight[-1][1] if self.in_flight else self.waiting).append(read_id)",
            ),
        ),
        tests=ROLE_TESTS,
    ),
    Mutant(
        "a follower's read joins a request that is sent again",
        18,
        (
            Change(
                FOLLOWER,
                "rounds.begin(None, now_s)",
                "rounds.number -= bool(rounds.in_flight)\n            rounds.begin(None, now_s)",
            ),
        ),
        tests=ROLE_TESTS,
    ),
    Mutant(
        "a follower takes a late reply for its current request",
        18,
        (Change(FOLLOWER, "finish(message.request)", "finish(self._rounds.number)"),),
        tests=ROLE_TESTS,
    ),
    Mutant(
        "a leader sends a read index without a confirmation",
        17,
        (
            Change(
                LEADER,
                "        self._followers_waiting[follower] = message.request\n",
                "        self._outbox.send(follower, ReadIndexReply(message.request, self._ballot, self._slot))\n",
            ),
        ),
    ),
    Mutant(
        "a follower's request joins a round that is in flight",
        18,
        (
            Change(
                LEADER,
                "self._followers_waiting[follower] = message.request",
                "followers = self._rounds.in_flight[-1][2][1] if self.is_waiting else self._followers_waiting\n"
                "        followers[follower] = message.request",
            ),
        ),
        tests=ROLE_TESTS,
    ),
    Mutant(
        "a late round never asks the other voters",
        0,
        (Change(LEADER, "self._ask(self._left_out)", "pass"),),
        tests=LEADER_TESTS,
    ),
    Mutant(
        "only a quorum hears that a watch has begun",
        0,
        (Change(LEADER, " or self._local_state.is_watched or ", " or "),),
        tests=LEADER_TESTS,
    ),
    Mutant(
        "a node ignores min_slot",
        0,
        (Change(NODE_READS, "if read.message.min_slot > self._position.applied_through:", "if False:"),),
    ),
    Mutant(
        "a long query's lookups see later writes",
        0,
        (Change(SNAPSHOTS, "old[key] if key in old else self._store.get(key)", "self._store.get(key)"),),
        tests=LONG_TESTS,
    ),
    Mutant(
        "a long query's scans see later writes",
        0,
        (Change(SNAPSHOTS, "store.window, (self.undo,)", "store.window, (Generation(),)"),),
        tests=LONG_TESTS,
    ),
    Mutant(
        "a long query's answer names the slot at its end",
        0,
        (Change(LONG_READS, "read.read_id, read.applied_through,", "read.read_id, applier.applied_through,"),),
    ),
    Mutant(
        "a long query continues after a snapshot has replaced the state",
        0,
        (Change("node/driver/driver.py", "        self.clients.reads.long.refuse_all()\n", ""),),
        tests=LONG_TESTS,
    ),
    Mutant(
        "a term's fencing token is a per-node counter",
        0,
        (
            Change(
                REPLICA,
                "self._proposer.barrier_slot if is_in_term",
                "Slot(self._leadership.times_leader) if is_in_term",
            ),
        ),
    ),
    Mutant(
        "leadership moves to a preferred node without a wait",
        0,
        (Change(PRIORITY, "rounds >= self.wait_rounds", "True"),),
        tests=PRIORITY_TESTS,
    ),
    Mutant(
        "leadership moves between nodes of equal priority",
        0,
        (
            Change(
                PRIORITY,
                "replies[node].priority > self._election.priority",
                "replies[node].priority >= self._election.priority",
            ),
        ),
        tests=PRIORITY_TESTS,
    ),
    Mutant(
        "leadership moves to a preferred node that is behind",
        0,
        (Change(PRIORITY, "reply.applied_through >= position and ", ""),),
        tests=PRIORITY_TESTS,
    ),
    Mutant(
        "the wait for a preferred node does not grow",
        0,
        (Change(PRIORITY, "min(2 * self.wait_rounds,", "min(self.wait_rounds,"),),
        tests=PRIORITY_TESTS,
    ),
)
