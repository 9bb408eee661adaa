"""Bugs in follower reads, ``min_slot``, fencing tokens and leader priority."""

from __future__ import annotations

from .mutation import Change, Mutant

FOLLOWER = "paxos/replication/follower_reads.py"
LEADER = "paxos/replication/read_index.py"
REPLICA = "paxos/replica.py"
PRIORITY = "paxos/leader/priority.py"
NODE_READS = "node/clients/reads.py"
LONG_READS = "node/clients/long_reads.py"
SNAPSHOTS = "apply/execution/snapshots.py"
LONG_TESTS = ("tests/unit/node/clients/test_long_reads.py",)
ROLE_TESTS = ("tests/unit/paxos/replication/test_follower_reads.py",)
PRIORITY_TESTS = ("tests/unit/paxos/leader/test_priority.py",)

MUTANTS = (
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
        (Change(FOLLOWER, "self._waiting.append(read_id)", "(self._asked or self._waiting).append(read_id)"),),
        tests=ROLE_TESTS,
    ),
    Mutant(
        "a follower's read joins a request that is sent again",
        18,
        (
            Change(
                FOLLOWER,
                "        elif self._asked and now_s >= self._resend_at_s:\n",
                "        elif self._asked and now_s >= self._resend_at_s:\n"
                "            self._asked, self._waiting = self._asked + self._waiting, []\n",
            ),
        ),
        tests=ROLE_TESTS,
    ),
    Mutant(
        "a follower takes a late reply for its current request",
        18,
        (Change(FOLLOWER, "message.request == self._request and self._asked", "self._asked"),),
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
                "(self._followers_asked if self.is_waiting else self._followers_waiting)[follower] = message.request",
            ),
        ),
        tests=ROLE_TESTS,
    ),
    Mutant(
        "a follower asks a leader of an older release for a read index",
        0,
        (Change(FOLLOWER, " or not peer.reply.serves_read_index", ""),),
        tests=ROLE_TESTS,
    ),
    Mutant(
        "a node ignores min_slot",
        0,
        (Change(NODE_READS, "if read.message.min_slot > self._position.applied_through:", "if False:"),),
    ),
    Mutant(
        "a client accepts an answer below its min_slot",
        0,
        (Change("client/core/reads.py", "if message.applied_through < read.min_slot:", "if False:"),),
        tests=("tests/unit/client/core/test_reads.py",),
    ),
    Mutant(
        "a long query's lookups see later writes",
        0,
        (Change(SNAPSHOTS, "old[key] if key in old else self._store.get(key)", "self._store.get(key)"),),
    ),
    Mutant(
        "a long query's scans see later writes",
        0,
        (Change(SNAPSHOTS, "store.window, (self.undo,)", "store.window, (Generation(),)"),),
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
        (Change(PRIORITY, "self._ready_rounds[best] < wait_rounds * self._backoff", "False"),),
        tests=PRIORITY_TESTS,
    ),
    Mutant(
        "leadership moves between nodes of equal priority",
        0,
        (Change(PRIORITY, "reply.priority <= election.priority", "reply.priority < election.priority"),),
        tests=PRIORITY_TESTS,
    ),
    Mutant(
        "leadership moves to a preferred node that is behind",
        0,
        (Change(PRIORITY, " and reply.applied_through >= self._positions[0]", ""),),
        tests=PRIORITY_TESTS,
    ),
    Mutant(
        "the wait for a preferred node does not grow",
        0,
        (Change(PRIORITY, "min(2 * self._backoff, BACKOFF_MAX)", "1"),),
        tests=PRIORITY_TESTS,
    ),
)
