"""Mutants of the core, the driver and its host, for the scenarios, the roles' tests and the simulator.

If the core asserts against the same mistake, the mutant removes that assertion too, because an outside check must catch
it.
"""

from __future__ import annotations

from .planting import Change, Mutant

ACCEPTOR = "paxos/replication/acceptor.py"
PROPOSER = "paxos/replication/proposer.py"
INFLIGHT = "paxos/replication/inflight.py"
LEARNER = "paxos/replication/learner.py"
ELECTION = "paxos/leader/election.py"
HEARING = "paxos/leader/failure_detector.py"
PEERS = "paxos/shared/peers.py"
READS = "paxos/replication/read_index.py"
REPLICA = "paxos/replica.py"
LEADERSHIP = "paxos/leader/leadership.py"
PROMISES = "paxos/replication/promises.py"
CATCH_UP = "paxos/catch_up/requester.py"
TEACHER = "paxos/catch_up/responder.py"
STANDING = "paxos/shared/local_state.py"
ROLES = "paxos/replica.py"
MEMBERS = "paxos/reconfiguration/change.py"
DIVERGENCE = "paxos/replication/state_digest_comparison.py"
LOG_TIME = "paxos/replication/log_time.py"
SESSIONS = "apply/sessions.py"
DRIVER = "node/driver/driver.py"
APPLYING = "node/driver/apply_queue.py"
SENDING = "node/driver/peer_sender.py"
THRIFTY = "node/driver/peer_sender.py"
STATE_JOBS = "node/state_jobs/scheduler.py"
SERVING = "node/driver/client_dispatch.py"
CLIENT_INBOX = "node/clients/inbox.py"
CLIENTS = "node/clients/registry.py"
CLIENT_READS = "node/clients/reads.py"
FOLLOWERS = "node/clients/log_subscriptions.py"
SILENCE = "node/driver/peer_handler.py"

_NO_PROMISE_ASSERT = Change(ACCEPTOR, "        assert ballot >= self.promise, (ballot, self.promise)  # P2\n", "")
_NO_HELD_ASSERT = Change(
    ACCEPTOR, "        assert held is None or held.ballot < message.ballot, (held, message.ballot)\n", ""
)
_NO_CRC_ASSERT = Change(
    ACCEPTOR,
    "            assert held.crc == message.crc, (message.slot, message.ballot)  # P5: one value per slot and ballot\n",
    "",
)

MUTANTS = (
    Mutant(
        "accepts below its promise",
        1,
        (
            Change(ACCEPTOR, "if message.ballot < self.promise:  # P2", "if False:"),
            _NO_PROMISE_ASSERT,
            _NO_HELD_ASSERT,
        ),
    ),
    Mutant(
        "quorum one too small",
        2,
        (Change("paxos/membership.py", "return len(self.voters) // 2 + 1", "return max(1, len(self.voters) // 2)"),),
    ),
    Mutant(
        "a repeated Accepted counts twice",
        3,
        (
            Change(
                INFLIGHT,
                "            self.proposals[slot].votes.add(sender)\n",
                "            votes = self.proposals[slot].votes\n"
                "            unheard = [voter for voter in self._local_state.membership.voters if voter not in votes]\n"
                "            votes.add(unheard[0] if sender in votes and unheard else sender)\n",
            ),
        ),
    ),
    Mutant(
        "an Accepted of another ballot counts",
        4,
        (
            Change(
                PROPOSER,
                "not self.is_leading or message.ballot != self.ballot or sender",
                "not self.is_leading or sender",
            ),
        ),
    ),
    Mutant(
        "the promise is not stored",
        5,
        (Change(ACCEPTOR, "            self._outbox.store_promise(ballot)\n", ""),),
    ),
    Mutant(
        "Promise leaves before the write",
        5,
        (Change(ACCEPTOR, "self._outbox.send_after_write(sender, piece)  # P1", "self._outbox.send(sender, piece)"),),
    ),
    Mutant(
        "Accepted leaves before the write",
        6,
        (
            Change(
                ACCEPTOR,
                "self._outbox.send_after_write(sender, Accepted(ballot, first, last))",
                "self._outbox.send(sender, Accepted(ballot, first, last))",
            ),
        ),
    ),
    Mutant(
        "the acceptance is not stored",
        6,
        (Change(ACCEPTOR, "        self._outbox.store(record)\n", ""),),
    ),
    Mutant(
        "a restarted node resumes its promised ballot",
        7,
        (
            Change(
                LEADERSHIP,
                "self._proposer.begin(above.next_for(self._local_state.node), ",
                "resumed = self._acceptor.promise\n"
                "        fits = resumed.node == self._local_state.node and resumed > self._proposer.ballot\n"
                "        self._proposer.begin(resumed if fits else above.next_for(self._local_state.node), ",
            ),
        ),
    ),
    Mutant(
        "Prepare leaves before the own promise is durable",
        8,
        (
            Change(
                PROPOSER,
                "self._outbox.send_after_write(peer.node, self._prepare)",
                "self._outbox.send(peer.node, self._prepare)",
            ),
        ),
    ),
    Mutant(
        "adopts the lowest reported ballot",
        9,
        (Change(PROMISES, "record.ballot > held.ballot", "record.ballot < held.ballot"),),
    ),
    Mutant(
        "ignores what acceptors report",
        10,
        (
            Change(
                PROPOSER,
                "plan = self._promises.plan(self._local_state.membership, above=learned_through)",
                "plan = Promises().plan(self._local_state.membership, above=learned_through)",
            ),
        ),
    ),
    Mutant(
        "gaps are not filled",
        11,
        (
            Change(
                PROPOSER,
                "                self.inflight.propose(NO_OP, no_op_crc)\n",
                "                self.inflight.next_slot = Slot(self.inflight.next_slot + 1)\n",
            ),
            Change(
                INFLIGHT,
                "            self.proposals[slot].votes.add(sender)\n",
                "            if slot in self.proposals:\n                self.proposals[slot].votes.add(sender)\n",
            ),
        ),
    ),
    Mutant(
        "a candidate behind leads without learning first",
        12,
        (
            Change(
                PROPOSER,
                "self.catch_up_through = self._promises.chosen_through(complete)",
                "self.catch_up_through = Slot(self._prepare.from_slot - 1)",
            ),
        ),
    ),
    Mutant(
        "chosen_through is believed for any acceptance",
        13,
        (
            Change(
                LEARNER,
                "is_hinted = record.ballot == self._hint_ballot and record.slot <= self._hint_through  # P6",
                "is_hinted = record.slot <= self._hint_through",
            ),
        ),
    ),
    Mutant(
        "releases past a gap",
        14,
        (
            Change(
                LEARNER,
                "while (record := self._durable.get(through + 1)) is not None:",
                "while (record := self._durable.get(min(self._durable, default=BEFORE_LOG))) is not None:",
            ),
            Change(LEARNER, "            assert record.slot == through + 1, (record.slot, through)  # P7\n", ""),
        ),
    ),
    Mutant(
        "reads are answered without a confirmation",
        17,
        (
            Change(
                READS,
                "        self._ask(self._local_state.membership.voters)\n\n    def on_confirmed",
                "        self._outbox.reads.append(ReadReady(self._slot, tuple(self._asked)))\n"
                "        self._asked = []\n\n    def on_confirmed",
            ),
        ),
    ),
    Mutant(
        "a read round's number is used again",
        18,
        (Change(READS, "        self._round += 1\n", "        self._round = 1\n"),),
    ),
    Mutant(
        "takes over without reaching a quorum",
        21,
        (
            Change(
                ELECTION,
                "        return self._is_quorum([node for node, reply in replies.items() if reply.is_voting])\n",
                "        return True\n",
            ),
        ),
    ),
    Mutant(
        "a leader without a quorum keeps its role",
        22,
        (
            Change(
                ELECTION,
                "        return self._unhappy_rounds >= rounds\n",
                "        return False\n",
            ),
        ),
    ),
    Mutant(
        "one stray refusal unseats the leader",
        23,
        (Change(PROPOSER, "if not membership.is_quorum(others):", "if len(others) < len(membership.voters):"),),
    ),
    Mutant(
        "takes over although a neighbour is happy",
        23,
        (
            Change(
                ELECTION,
                "if self.is_happy or any(self._is_happy(reply) for reply in replies.values()):",
                "if self.is_happy:",
            ),
        ),
    ),
    Mutant(
        "the leader counts its own vote before its write",
        6,
        (
            Change(
                "paxos/replication/inflight.py",
                "self.proposals[slot] = _Proposal(accept, set())",
                "self.proposals[slot] = _Proposal(accept, {self._node})",
            ),
        ),
    ),
    Mutant(
        "half a promise counts",
        0,
        (Change(PROMISES, "return len(self.pieces) == self.piece_count", "return True"),),
    ),
    Mutant(
        "any leader's chosen_through replaces the last one heard",
        13,
        (
            Change(
                LEARNER,
                "        if ballot == self._hint_ballot:\n",
                "        if ballot <= self._hint_ballot:\n",
            ),
        ),
        "what an older ballot's leader knew chosen is what every later ballot proposes there (P5), so a record of the "
        "later ballot holds the chosen value all the same",
    ),
    Mutant(
        "an acceptor confirms a deposed leader",
        17,
        (
            Change(
                ACCEPTOR,
                "        if message.ballot < self.promise:\n"
                "            self._outbox.send(sender, Nack(message.ballot, self.promise))\n"
                "        else:\n"
                "            self._outbox.send(sender, Confirmed(message.ballot, message.round))",
                "        self._outbox.send(sender, Confirmed(message.ballot, message.round))",
            ),
        ),
    ),
    Mutant(
        "a new leader reads before its barrier",
        17,
        (
            Change(
                REPLICA,
                "max(proposer.inflight.chosen_through, proposer.barrier_slot)",
                "proposer.inflight.chosen_through",
            ),
        ),
    ),
    Mutant(
        "a Promise reports only the last acceptance",
        12,
        (
            Change(
                ACCEPTOR,
                "reported = [self.accepted[slot] for slot in sorted(self.accepted) if slot > above]",
                "reported = [self.accepted[slot] for slot in sorted(self.accepted) if slot > above][-1:]",
            ),
        ),
    ),
    Mutant(
        "an Accept does not raise the promise",
        1,
        (
            Change(
                ACCEPTOR,
                "        self._raise_promise(message.ballot)\n        if is_news:",
                "        if is_news:",
            ),
            Change(
                ACCEPTOR, "        assert message.ballot == self.promise, (message.ballot, self.promise)  # P2\n", ""
            ),
            _NO_HELD_ASSERT,
            _NO_CRC_ASSERT,
        ),
    ),
    Mutant(
        "taught slots are taken out of order",
        14,
        (
            Change(
                LEARNER,
                "is_next = record.slot == through + 1\n",
                "is_next = record.slot > through\n",
            ),
        ),
    ),
    Mutant(
        "a restarted acceptor forgets its unchosen tail",
        3,
        (
            Change(
                ACCEPTOR,
                "= {record.slot: record for record in recovered.accepted}",
                "= {}",
            ),
        ),
    ),
    Mutant(
        "a leader that promised another ballot goes on",
        1,
        (
            Change(
                LEADERSHIP,
                '            self.step_down(f"it promised {promise}")\n',
                "            pass\n",
            ),
            Change(
                ACCEPTOR,
                "if message.ballot < self.promise:  # P2",
                "if message.ballot < self.promise and sender != self._local_state.node:",
            ),
            _NO_PROMISE_ASSERT,
            _NO_HELD_ASSERT,
        ),
    ),
    Mutant(
        "a proposal is written over a lesson",
        0,
        (
            Change(
                ACCEPTOR,
                "is_news = message.slot > local_state.received_through",
                "is_news = message.slot > local_state.chosen_through",
            ),
        ),
    ),
    Mutant(
        "sessions come back in another order",
        15,
        (
            Change(
                "apply/sessions.py",
                "self._last_rank = self._last_rank + 1 if slot == self._last_slot else 0",
                "self._last_rank = 0",
            ),
        ),
    ),
    Mutant(
        "no memory of what a session has done",
        15,
        (
            Change("apply/session_handler.py", "        if repeated > 0:\n", "        if False:\n"),
            Change("apply/session_handler.py", "[repeated:]", ""),
        ),
    ),
    Mutant(
        "a node runs the log under today's settings of sessions",
        15,
        (Change("apply/metadata.py", "    if stored is None:\n        return S", "    if True:\n        return S"),),
    ),
    Mutant(
        "a retry beside its first copy is not answered",
        16,
        (
            Change(
                "apply/session_handler.py",
                "                run.tell(session.key, replies, weight)\n",
                "                pass\n",
            ),
        ),
    ),
    Mutant(
        "a wiped node is let in under its old id",
        19,
        (
            Change(
                "sim/host/host.py",
                "if not self.knows(sender, incarnation):",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "an empty log votes before it has tried the founders",
        19,
        (Change("node/driver/wiped_disk_detection.py", "now_s, blocks_vote=True)", "now_s, blocks_vote=False)"),),
    ),
    Mutant(
        "a node that is known by another incarnation votes",
        19,
        (Change("node/driver/wiped_disk_detection.py", "        self._replica.abstain(reason)\n", ""),),
    ),
    Mutant(
        "a node whose disk was set back votes",
        40,
        (Change("node/driver/peer_handler.py", "if had.lack_of(event.remembered):", "if False:"),),
    ),
    Mutant(
        "a node votes while its memory is in doubt",
        40,
        (
            Change(
                "node/driver/peer_handler.py",
                "if not self.suspected_rollbacks:\n            for",
                "if True:\n            for",
            ),
            Change(STANDING, " or self._is_doubted or ", " or "),
        ),
    ),
    Mutant(
        "more is remembered of a node than it has said",
        40,
        (
            Change(
                "paxos/replication/proposer.py",
                "                peer.voted_through = last\n",
                "                peer.voted_through = Slot(self.inflight.next_slot)\n",
            ),
        ),
    ),
    Mutant(
        "the log is compacted before the state is durable",
        20,
        (Change("node/driver/driver.py", "min(self.applier.durable_through,", "min(self.applier.applied_through,"),),
    ),
    Mutant(
        "a diverged state is never told",
        24,
        (Change(DIVERGENCE, "if self._local_state.membership.is_quorum(against):", "if False:"),),
    ),
    Mutant(
        "states without a majority are told to nobody",
        24,
        (
            Change(
                DIVERGENCE,
                "        if not against:\n            return None\n",
                "        if True:\n            return None\n",
            ),
        ),
    ),
    Mutant(
        "a minority that agrees hides a contradiction",
        24,
        (
            Change(
                DIVERGENCE,
                "if self._local_state.membership.is_quorum([*agreeing, self._local_state.node]):",
                "if agreeing:",
            ),
        ),
    ),
    Mutant(
        "an agreement from before a contradiction counts",
        24,
        (Change(DIVERGENCE, "if peer.agreed_at >= first and peer.differs_at is None]", "if peer.agreed_at]"),),
    ),
    Mutant(
        "log time goes backwards with the leader's clock",
        0,
        (
            Change(
                LOG_TIME,
                "        stamp_ms = self._current_ms(self._believed_ms)\n",
                "        stamp_ms = self._own_lead_ms + self._now_s * 1000\n",
            ),
            Change(LOG_TIME, "        assert stamp_ms >= self._stamp_ms, (stamp_ms, self._stamp_ms)  # P11\n", ""),
        ),
    ),
    Mutant(
        "log time believes the leader's clock",
        0,
        (
            Change(
                LOG_TIME,
                "        return known[-count] if len(known) >= count else None\n",
                "        return self._own_lead_ms if len(known) >= count else None\n",
            ),
        ),
    ),
    Mutant(
        "log time believes the clock that is furthest ahead",
        0,
        (Change(LOG_TIME, "        return known[-count] if", "        return known[-1] if"),),
    ),
    Mutant(
        "a new leader's log time begins below the log",
        0,
        (
            Change(REPLICA, "self._log_time.on_stamp(stamp_ms)", "pass"),
            Change(REPLICA, "        self._log_time.on_stamp(log_time_ms)\n", ""),
        ),
    ),
    Mutant(
        "log time stands still until the clocks arrive",
        0,
        (Change(LOG_TIME, "elapsed_ms * (1 - SLEW), lead_ms", "0, lead_ms"),),
    ),
    Mutant(
        "a peer that fell silent is asked for ever",
        0,
        (Change(CATCH_UP, "        self._request.peer.is_silent = True\n", ""),),
    ),
    Mutant(
        "damage is repaired from logs only",
        0,
        (
            Change(
                CATCH_UP,
                "            if sources := [peer for peer in ahead if not peer.is_witness]:\n",
                "            sources = ahead\n"
                "            if len(able) < len(ahead) and not any(slot in peer.lacks for peer in ahead):\n",
            ),
        ),
    ),
    Mutant(
        "the Applier does not compare keys",
        0,
        (
            Change(
                "apply/sessions.py",
                "return session if session is not None and session.key == key else None",
                "return session",
            ),
        ),
    ),
    Mutant(
        "the door does not ask for the secret",
        0,
        (Change("wire/client_messages.py", "    if session_key(message.secret, name) != key and", "    if False and"),),
    ),
    Mutant(
        "answers go to whoever named the session last",
        0,
        (
            Change(
                "node/clients/registry.py",
                "                self._routes[submission.key] = link\n",
                "                self._routes[submission.key] = link\n"
                '                self._routes[getattr(submission, "session", 0)] = link\n',
            ),
            Change(
                "node/clients/registry.py",
                "            link = routes.get(key)\n",
                '            link = routes.get(getattr(message, "session", None), routes.get(key))\n',
            ),
        ),
    ),
    Mutant(
        "a candidate names the leader that it deposed",
        0,
        (
            Change(
                "paxos/leader/leadership.py",
                "        if proposer.is_following:\n            return self._election.leader\n",
                "        if not proposer.is_leading:\n            return self._election.leader\n",
            ),
        ),
    ),
    Mutant(
        "a link that was left and is read late takes the answers",
        0,
        (
            Change(
                "node/clients/registry.py",
                "keys is not None and (routed is None or",
                "keys is not None and (True or",
            ),
        ),
    ),
    Mutant(
        "what was answered only in a state that came from a peer is never answered",
        0,
        (Change(DRIVER, "        self.clients.request_resend()\n", ""),),
    ),
    Mutant(
        "replies are let go before they are acknowledged",
        15,
        (
            Change(
                "apply/sessions.py",
                "return replies_kept_max - self.kept_count if self.kept_bytes < REPLIES_KEPT_BYTES_MAX else 0",
                "return 2**20",
            ),
            Change(
                "apply/sessions.py",
                "        self.kept.append(kept)\n",
                "        self.kept.clear()\n        self.kept.append(kept)\n",
            ),
        ),
    ),
    Mutant(
        "an error's text decides how much is run",
        24,
        (
            Change(
                "apply/executor.py",
                "        run.weight += FAILURE_BYTES_MAX\n",
                "        run.weight += len(text)\n",
            ),
        ),
        tests=("tests/unit/apply/test_one_slot.py",),  # the limits are MiB, and the same in every simulated life
    ),
    Mutant(
        "replicas must agree on an error's text",
        24,
        (Change("apply/digest.py", "_without_error_texts(message) if failed else ", ""),),
    ),
    Mutant(
        "a restart believes its acceptances below a received state",
        13,
        (
            Change(
                "node/driver/startup_reconciliation.py",
                "if installed_through > recovered.compacted_through:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "an acceptance is written below the floor of a state that is being installed",
        0,
        (
            Change(
                ACCEPTOR, "if is_news and not is_own and message.slot <= local_state.installing_through:", "if False:"
            ),
            Change(PROPOSER, "            and not self.inflight.is_outrun()\n", ""),
        ),
    ),
    Mutant(
        "an install sets back what was taught",
        0,
        (
            Change(
                LEARNER,
                "        self._taught = {slot: record for slot, record in self._taught.items() if slot > "
                "chosen_through}\n",
                "        self._taught.clear()\n",
            ),
            Change(
                STANDING,
                "        self.on_chosen(max(self.chosen_through, through))\n",
                "        self.on_chosen(max(self.chosen_through, through))\n"
                "        self.received_through = self.chosen_through\n",
            ),
        ),
    ),
    Mutant(
        "teaches what is only accepted",
        13,
        (
            Change(
                TEACHER,
                "                    min(message.through, chosen_through),\n",
                "                    Slot(chosen_through + self._options.accept_ahead_slots_max),\n",
            ),
            Change(TEACHER, "import BEFORE_LOG\n", "import BEFORE_LOG, Slot\n"),
            Change(
                TEACHER,
                "        assert not slots or slots[-1].slot <= self._local_state.chosen_through, slots[-1]  # P8\n",
                "",
            ),
        ),
    ),
    Mutant(
        "a slot is waited for after a state went over it",
        0,
        (
            Change(
                STANDING,
                "            self.damaged = frozenset(slot for slot in self.damaged if slot > through)\n",
                "            pass\n",
            ),
            Change(
                ROLES,
                "        return slot in self._local_state.damaged\n",
                "        return any(damaged <= slot for damaged in self._local_state.damaged)\n",
            ),
        ),
    ),
    Mutant(
        "a full leader hands over once",
        0,
        (
            Change(
                LEADERSHIP, "        self.transfer_if_unfit()\n        self._watch_clock(", "        self._watch_clock("
            ),
        ),
    ),
    Mutant(
        "nobody leads a cluster that is full",
        0,
        (
            Change(
                LEADERSHIP,
                "return self._local_state.may_lead and not self._fitness.is_disk_stalled",
                "return self._local_state.may_lead and self._fitness.is_able",
            ),
        ),
    ),
    Mutant(
        "a leader that applies nothing keeps its role",
        0,
        (
            Change(
                "paxos/leader/leader_health.py",
                "return self._rounds_without_progress >= self._options.apply_stall_rounds",
                "return False",
            ),
        ),
    ),
    Mutant(
        "an abstaining acceptor promises",
        19,
        (
            Change(
                ACCEPTOR,
                'phase 1b)."""\n        if not self._may_answer(sender, message.ballot):\n',
                'phase 1b)."""\n        if not self._local_state.is_voting and not self._local_state.abstain_reason:\n',
            ),
        ),
    ),
    Mutant(
        "an abstaining acceptor accepts",
        19,
        (
            Change(
                ACCEPTOR,
                'overwrite the chosen one.\n        """\n        if not self._may_answer(sender, message.ballot):\n',
                'overwrite the chosen one.\n        """\n'
                "        if not self._local_state.is_voting and not self._local_state.abstain_reason:\n",
            ),
        ),
    ),
    Mutant(
        "an abstaining acceptor confirms reads",
        19,
        (
            Change(
                ACCEPTOR,
                'promises nothing."""\n        if not self._may_answer(sender, message.ballot):\n',
                'promises nothing."""\n'
                "        if not self._local_state.is_voting and not self._local_state.abstain_reason:\n",
            ),
        ),
    ),
    Mutant(
        "pieces of two promises are joined",
        12,
        (Change(PROMISES, "            or reported.chosen_through != message.chosen_through\n", ""),),
    ),
    Mutant(
        "an Accept's checksum is not checked",
        0,
        (Change(ACCEPTOR, "if not is_own and self._checksum(message.value) != message.crc:", "if False:"),),
    ),
    Mutant(
        "a lesson's checksum is not checked",
        0,
        (Change(LEARNER, "if self._checksum(record.value) != record.crc:", "if False:"),),
    ),
    Mutant(
        "a promise's checksums are not checked",
        0,
        (
            Change(
                PROPOSER,
                "if any(self._checksum(record.value) != record.crc for record in message.accepted):",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "a state piece's checksum is not checked",
        0,
        (Change(CATCH_UP, "if self._checksum(message.data) != message.crc:", "if False:"),),
    ),
    Mutant(
        "refused as full, yet queued",
        0,
        (
            Change(
                "paxos/replication/batcher.py",
                "        if self.is_full and not frees_space:\n            return Refusal.STORAGE_FULL\n",
                "        if self.is_full and not frees_space:\n"
                "            self.queue.append(submission)\n"
                "            self._bytes += len(submission)\n"
                "            return Refusal.STORAGE_FULL\n",
            ),
        ),
    ),
    Mutant(
        "an answer of an earlier read round counts",
        18,
        (
            Change(
                READS,
                "message.ballot != self._ballot or message.round != self._round or not",
                "message.ballot != self._ballot or not",
            ),
        ),
    ),
    Mutant(
        "a position is forgotten with a turn that writes nothing",
        0,
        (
            Change(
                "paxos/shared/outbox.py",
                "        self.sends: list[Outbound] = []\n",
                "        self.chosen_through = None\n        self.sends: list[Outbound] = []\n",
            ),
        ),
    ),
    Mutant(
        "a chosen membership is followed and not stored",
        0,
        (Change(MEMBERS, "        self._outbox.store_membership(membership)\n", ""),),
    ),
    Mutant(
        "an answer counts in its own round only",
        0,
        (
            Change(
                ELECTION,
                "        first = max(self.round - len(self._asked_at_s) + 1, ",
                "        first = max(self.round, ",
            ),
        ),
    ),
    Mutant(
        "a node that has stepped down calls itself the leader",
        0,
        (
            Change(
                LEADERSHIP,
                "        if proposer.is_following:\n",
                "        if proposer.is_following and self._election.leader is None and self.times_leader:\n"
                "            return self._local_state.node\n"
                "        if proposer.is_following:\n",
            ),
            Change(LEADERSHIP, "        assert self.leader() != self._local_state.node, self.leader()\n", ""),
        ),
    ),
    Mutant(
        "a link that was closed once stays so",
        0,
        (Change("paxos/shared/peers.py", "        self.is_link_closed = False\n", ""),),
    ),
    Mutant(
        "a node that abstains votes",
        19,
        (
            Change(
                STANDING,
                "return self.node in self.membership.voters and is_trusted",
                "return self.node in self.membership.voters",
            ),
        ),
    ),
    Mutant(
        "what is taught counts as written",
        14,
        (
            Change(
                STANDING,
                "  # P8\n        self.received_through = through\n",
                "  # P8\n        self.on_chosen(through)\n",
            ),
        ),
    ),
    Mutant(
        "suspicion is calmed by answers to earlier questions",
        0,
        (Change(ELECTION, "        self._suspicious_from = self.round + 1\n", ""),),
    ),
    Mutant(
        "a slot that was interrupted goes on from its beginning",
        0,
        (
            Change(
                "apply/applier.py",
                "                        yield True\n                    elif",
                "                        yield True\n"
                "                        run.replies, run.failed, run.weight = [], [], 0\n                    elif",
            ),
        ),
    ),
    Mutant(
        "a flush takes a part of a slot with it",
        20,
        (
            Change(
                "apply/applier.py", "if self._is_flushing or self._current_steps is not None:", "if self._is_flushing:"
            ),
        ),
    ),
    Mutant(
        "a read is answered in the middle of a slot",
        17,
        (
            Change(
                "node/driver/driver.py",
                "if self.clients.reads.are_ready() and not self.applier.is_inside_slot:",
                "if self.clients.reads.are_ready():",
            ),
            Change(
                "apply/applier.py",
                '        assert self._current_steps is None, "a read inside a slot would see a part of it"\n',
                "",
            ),
        ),
    ),
    Mutant(
        "messages that rest on a write leave beside it",
        6,
        (
            Change(
                SENDING,
                "            self._held.append((effects.ticket, effects.send_after_write))\n",
                "            self.send(effects.send_after_write)\n",
            ),
        ),
    ),
    Mutant(
        "one durable write lets everything go that is held",
        6,
        (
            Change(
                SENDING,
                "        while held and held[0][0] <= ticket:\n",
                "        while held:\n",
            ),
        ),
    ),
    Mutant(
        "no flush begins while each turn ends inside a slot",
        0,
        (Change(APPLYING, "            jobs.set_aside()  #", "            #"),),
    ),
    Mutant(
        "slots are applied while a state is swapped in",
        0,
        (
            Change(
                APPLYING, "self._jobs.is_installing or self.applier.applied_through", "self.applier.applied_through"
            ),
            Change(APPLYING, " or jobs.is_installing:", ":"),
        ),
    ),
    Mutant(
        "the core hears of an install before the floor is durable",
        0,
        (
            Change(
                DRIVER,
                "        self._log_port.install_floor(applied_through, newest(",
                "        self.replica.on_state_installed(applied_through)\n"
                "        self._log_port.install_floor(applied_through, newest(",
            ),
        ),
    ),
    Mutant(
        "what was kept for a spared peer is overtaken",
        0,
        (Change(THRIFTY, "        kept = self._kept.pop(peer, None)\n", "        kept = None\n"),),
    ),
    Mutant(
        "what was kept for a spared peer is never sent",
        0,
        (Change(THRIFTY, "            self._send(peer, messages)\n", "            messages.clear()\n"),),
    ),
    Mutant(
        "a snapshot that was cut resumes behind what is here",
        0,
        (
            Change(
                STATE_JOBS,
                "self._replica.on_chunk_stored(chunk.snapshot, received_bytes)",
                "self._replica.on_chunk_stored(chunk.snapshot, received_bytes + 1)",
            ),
        ),
    ),
    Mutant(
        "a peer whose snapshot is gone is given the middle of another one",
        0,
        (
            Change(
                STATE_JOBS,
                "position = request.position if snapshot.name == request.snapshot else 0",
                "position = request.position",
            ),
        ),
    ),
    Mutant(
        "released slots that found no room in memory are skipped",
        0,
        (
            Change(APPLYING, "RELEASED_SLOTS_MAX = 1024", "RELEASED_SLOTS_MAX = 2"),
            Change(APPLYING, "        while released and released[0].slot <= slot:\n", "        while released:\n"),
            Change(APPLYING, "            if record.slot == slot:\n", "            if record.slot >= slot:\n"),
        ),
    ),
    Mutant(
        "reads are answered before their slot is applied",
        17,
        (
            Change(
                CLIENT_READS, "            if ready.slot > self._position.applied_through:\n", "            if False:\n"
            ),
        ),
    ),
    Mutant(
        "the rest of a client's frame is lost when the turn's time is over",
        0,
        (
            Change(
                SERVING,
                "                    inbox.put_back(ClientMessages(event.client, rest))\n",
                "                    pass\n",
            ),
        ),
    ),
    Mutant(
        "the rest of a client's frame waits behind the client's next one",
        0,
        (
            Change(
                SERVING,
                "inbox.put_back(ClientMessages(event.client, rest))",
                "inbox.put(ClientMessages(event.client, rest))",
            ),
        ),
    ),
    Mutant(
        "a turn that takes too long loses the events behind it",
        0,
        (
            Change(
                DRIVER,
                "            if left and self._is_over():\n                break\n",
                "            if left and self._is_over():\n                inbox.clear()\n                break\n",
            ),
        ),
    ),
    Mutant(
        "a flush that found the disk full is forgotten",
        0,
        (
            Change(
                STATE_JOBS,
                "        if isinstance(job, Flush):\n",
                "        if isinstance(job, Flush):\n            self._is_flush_unfinished = False\n",
            ),
        ),
    ),
    Mutant(
        "the log is compacted while a snapshot is being sent",
        0,
        (Change(DRIVER, "if unneeded_through < through and not self._log_port.is_short():", "if False:"),),
    ),
    Mutant(
        "the log is compacted past what a flush made durable",
        0,
        (
            Change(
                DRIVER,
                "through = min(self.applier.durable_through, self.replica.spared_through)",
                "through = self.applied_through",
            ),
        ),
    ),
    Mutant(
        "a client that reads slowly never gets the rest",
        0,
        (
            Change(
                CLIENTS,
                "            if outbox.messages and not link.is_closed:\n"
                "                self._with_backlog[link] = outbox\n",
                "",
            ),
        ),
    ),
    Mutant(
        "a flush that went well says that the log has room",
        0,
        (
            Change(
                DRIVER,
                "        self.jobs.on_done(event.job, event.result, event.error, self.now_s)\n",
                "        self.jobs.on_done(event.job, event.result, event.error, self.now_s)\n"
                "        self._is_log_full = self.jobs.is_full\n",
            ),
        ),
    ),
    Mutant(
        "a full log hides that the state's disk is full",
        0,
        (Change(DRIVER, "is_full = self._is_log_full or self.jobs.is_full", "is_full = self._is_log_full"),),
    ),
    Mutant(
        "a read's number is given again while it waits",
        0,
        (Change(CLIENT_READS, "        self._next_id += 1\n", "        self._next_id = len(self._pending)\n"),),
    ),
    Mutant(
        "what a turn took from a client counts as waiting for ever",
        0,
        (Change(CLIENT_INBOX, "            self._quota.add(tenant, -weight)\n", "            pass\n"),),
    ),
    Mutant(
        "a follower of the log is told what is not applied",
        0,
        (
            Change(
                FOLLOWERS,
                "Slot(min(self._position.applied_through, subscription.next_slot + subscription.credit - 1))",
                "Slot(subscription.next_slot + subscription.credit - 1)",
            ),
        ),
    ),
    Mutant(
        "a follower of the log is told more than it asked for",
        0,
        (Change(FOLLOWERS, "        subscription.credit -= len(records)\n", ""),),
    ),
    Mutant(
        "a follower of the log is not told what did not fit into a piece",
        0,
        (
            Change(
                FOLLOWERS,
                "        subscription.next_slot = Slot(records[-1].slot + 1)\n",
                "        subscription.next_slot = Slot(last + 1)\n",
            ),
        ),
    ),
    Mutant(
        "the Applier goes on over a state that was replaced",
        0,
        (Change(APPLYING, "        self.applier = self._make_applier()\n", ""),),
    ),
    Mutant(
        "a transfer waits for ever on a full disk",
        0,
        (
            Change(
                STATE_JOBS,
                "        self._chunk_at_s = now_s + self._options.storage_check_interval_s\n"
                "        if isinstance(job, PrepareInstall):\n"
                "            self._next = job\n",
                "",
            ),
        ),
    ),
    Mutant(
        "an answer whose client has gone goes to another one",
        0,
        (
            Change(
                CLIENTS,
                "            link = routes.get(key)\n            if link is not None:\n",
                "            link = routes.get(key) or next(iter(self._keys), None)\n"
                "            if link is not None:\n",
            ),
        ),
    ),
    Mutant(
        "after the first flush nobody begins another one",
        0,
        (
            Change(
                STATE_JOBS,
                "        if not self.is_full:\n            self._flush_at_s = 0.0\n        return True",
                "        return self._job is None or True",
            ),
            Change(
                STATE_JOBS,
                "        self._flush_at_s = now_s + self._flush_after_s\n        self._position.applier.end_flush()",
                "        self._flush_at_s = math.inf\n        self._position.applier.end_flush()",
            ),
        ),
    ),
    Mutant(
        "a follower of the log is told what lies below a floor that is missing",
        0,
        (Change(DRIVER, "(is_whole and self.clients.subscriptions.feed(", "(self.clients.subscriptions.feed("),),
    ),
    Mutant(
        "a damaged slot is read for a follower again and again",
        0,
        (Change(DRIVER, "        if self.replica.is_damaged(first):\n            return []\n", ""),),
    ),
    Mutant(
        "a follower waits for a slot that no log has any more",
        0,
        (Change("node/clients/position.py", "return slot if is_lost else", "return"),),
    ),
    Mutant(
        "a state is fetched again and again for a damaged slot that is applied",
        0,
        (Change(CATCH_UP, "            if slot <= self._local_state.applied_through:\n", "            if False:\n"),),
    ),
    Mutant(
        "a client that finds no leader asks again at once",
        0,
        (
            Change(
                "client/core/connection_state.py", "        return self._backoff.next_s()\n", "        return 0.0005\n"
            ),
        ),
    ),
    Mutant(
        "a client says of what it sent that it is not done",
        0,
        (Change("client/core/session.py", "    if call.is_sent:\n", "    if False:\n"),),
    ),
    Mutant(
        "a client forgets a gap behind one that was closed meanwhile",
        0,
        (
            Change(
                "client/core/retry.py",
                "self.due_from = pending.first\n        if self._began",
                "self.due_from = self.due_from or pending.first\n        if self._began",
            ),
        ),
    ),
    Mutant(
        "a client waits for a node that hangs",
        0,
        (
            Change(
                "client/core/keepalive.py",
                "return Verdict.LEAVE if is_hung else Verdict.WAIT",
                "return Verdict.WAIT",
            ),
        ),
    ),
    Mutant(
        "a client forgets its reads with their link",
        0,
        (
            Change(
                "client/core/reads.py",
                "        for read in reversed(sent.values()):\n            self._put_back(read)\n",
                "",
            ),
        ),
    ),
    Mutant(
        "what may have run moves to a new session when the old one is gone",
        0,
        (
            Change(
                "client/core/session.py",
                "if self._pending.is_whole_and_certain(call):",
                "if True:",
            ),
        ),
    ),
    Mutant(
        "a held batch waits until something else happens",
        0,
        (
            Change(
                ROLES,
                "if held_until_s is not None and held_until_s < deadline_s and self._proposer.can_propose():",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "a held batch waits for ever",
        0,
        (
            Change(
                "paxos/replication/batcher.py",
                "        if now_s < self.held_until_s:\n            return False\n",
                "        if now_s >= 0:\n            return False\n",
            ),
        ),
    ),
    Mutant(
        "a silent link is never closed",
        0,
        (Change(SILENCE, "        elif rounds - since >= self._rounds_max:\n", "        elif False:\n"),),
    ),
    Mutant(
        "silence is never counted",
        0,
        (Change(HEARING, "            peer.silent_quarters += 1 if peer.is_inside_message else quarters\n", ""),),
    ),
    Mutant(
        "a value is sent again while its first copy may be on its way",
        0,
        (
            Change(
                HEARING,
                "peer.dropped_before, peer.taken_before = peer.taken_before, answered",
                "peer.dropped_before = answered",
            ),
        ),
    ),
    Mutant(
        "a leader in the middle of a long message is silent",
        0,
        (Change(HEARING, "self._options.leader_patience_rounds, True", "0, False"),),
    ),
    Mutant(
        "a leader counts only those that answer",
        0,
        (Change(PEERS, "return self.follows == ballot and self.follows_round == round_heard", "return False"),),
    ),
    Mutant(
        "a link that brings bytes is closed",
        0,
        (Change(SILENCE, "if rounds == 1 or received != before:", "if rounds == 1:"),),
    ),
    Mutant(
        "a silent link is closed too early",
        0,
        (Change(SILENCE, "rounds - since >= self._rounds_max", "rounds - since >= 1"),),
    ),
    Mutant(
        "quick rounds of suspicion count in full",
        0,
        (Change(ELECTION, "count_silence(1 if self._is_suspicious else QUARTERS)", "count_silence(QUARTERS)"),),
    ),
    Mutant(
        "a command has the time of its session's last one",
        0,
        (
            Change(
                "apply/applier.py",
                "run, time_ms)\n                    payloads = payloads[ran:]",
                "run, session.last_time_ms)\n                    payloads = payloads[ran:]",
            ),
        ),
    ),
    Mutant(
        "sessions expire ten times too early",
        0,
        (Change(SESSIONS, "self.options.session_idle_max_s * 1000", "self.options.session_idle_max_s * 100"),),
    ),
    Mutant(
        "a repeated answer says that other commands have failed",
        0,
        (Change(SESSIONS, "[position - start for position in failed]", "[position for position in failed]"),),
    ),
    Mutant(
        "a session that is asked for again keeps its place among the unused",
        0,
        (
            Change(
                SESSIONS,
                "        self._unused.pop(session.number, None)\n        if not session.last_sequence:\n",
                "        if session.last_sequence:\n            self._unused.pop(session.number, 0)\n        else:\n",
            ),
        ),
    ),
    Mutant(
        "a read joins a round that was asked before it came",
        18,
        (
            Change(
                READS,
                "        self._waiting.append(read_id)\n",
                "        (self._asked or self._waiting).append(read_id)\n",
            ),
        ),
    ),
    Mutant(
        "a scan inside a command loses what it has just written",
        0,
        (
            Change(
                "apply/state_access.py",
                "        if not len(self.staged):\n",
                "        if True:\n",
            ),
        ),
    ),
    Mutant(
        "the second moment without memory in a slot is its command's failure",
        0,
        (
            Change(
                "apply/executor.py",
                "self._run_again != (run.slot, offset):",
                "(self._run_again or (0,))[0] != run.slot:",
            ),
        ),
    ),
    Mutant(
        "a late word of a leader that was replaced begins an election",
        0,
        (Change(LEADERSHIP, "is_late = message.ballot < self._acceptor.promise or is_superseded", "is_late = False"),),
    ),
    Mutant(
        "a follower without clients gathers for ever",
        0,
        (Change("node/driver/apply_queue.py", "now_s < self._until_s and ", ""),),
    ),
    Mutant(
        "what has gathered asks for no turn",
        0,
        (Change(APPLYING, "            self.deadline_s = self._delay.deadline_s\n", ""),),
        tests=("tests/unit/node/driver/test_apply_delay.py",),
    ),
    Mutant(
        "slots gather while a client waits",
        0,
        (Change("node/driver/apply_queue.py", " and not self._clients", ""),),
        tests=("tests/unit/node/driver/test_apply_delay.py",),
    ),
    Mutant(
        "a vote waits until all that has gathered is applied",
        0,
        (Change(APPLYING, "min(SHORT_TURN_S, self._options.turn_s_max)", "self._options.turn_s_max"),),
        tests=("tests/unit/node/driver/test_apply_delay.py",),
    ),
    Mutant(
        "a peer is spared for longer though nothing is chosen without it",
        0,
        (Change("node/driver/peer_sender.py", " and self._is_chosen(Slot(slot - 1))", ""),),
        tests=("tests/unit/node/driver/test_peer_sender.py",),
    ),
    Mutant(
        "a candidate goes on standing beside a leader above it",
        0,
        (Change(LEADERSHIP, "if self._proposer.is_candidate and ballot > self._proposer.ballot:", "if False:"),),
    ),
    Mutant(
        "a full disk keeps the only state to itself",
        0,
        (
            Change(
                "node/state_jobs/open_snapshots.py", "self.are_harmless = not self._kept", "self.are_harmless = False"
            ),
        ),
    ),
    Mutant(
        "a state that does not come is waited for though a log has what is missing",
        0,
        (Change("paxos/catch_up/requester.py", "if heard or transfer.failures", "if transfer.failures"),),
    ),
    Mutant(
        "the error of a query is told as its answer",
        0,
        (Change(CLIENT_READS, "failed.append(len(answers))", "pass"),),
    ),
    Mutant(
        "the first query of a frame fails for another",
        0,
        (Change(CLIENT_READS, "failed.append(len(answers))", "failed.append(0)"),),
    ),
    Mutant(
        "a node that stops waits an interval for its last flush",
        0,
        (Change(STATE_JOBS, "self._flush_at_s = self._flush_after_s = 0.0", "self._flush_at_s = 0.0"),),
        tests=("tests/unit/node/driver/test_apply_delay.py",),
    ),
)
