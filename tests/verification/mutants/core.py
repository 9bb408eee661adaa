"""Mutants of the Paxos core, the driver and the simulated host, which the scenarios or the simulator must catch.

If the core asserts against the same mistake, the mutant removes that assertion too, because an outside check must catch
it.
"""

from .mutation import Change, Mutant

ACCEPTOR = "paxos/replication/acceptor.py"
PROPOSER = "paxos/replication/proposer.py"
INFLIGHT = "paxos/replication/inflight.py"
LEARNER = "paxos/replication/learner.py"
ELECTION = "paxos/leader/election.py"
HEARING = "paxos/leader/failure_detector.py"
PEERS = "paxos/shared/peers.py"
READS = "paxos/replication/read_index.py"
READ_ROUNDS = "paxos/replication/read_rounds.py"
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
SESSIONS = "apply/sessions/session_table.py"
DRIVER = "node/driver/driver.py"
APPLYING = "node/driver/apply_queue.py"
SENDING = "node/driver/peer_sender.py"
THRIFTY = "node/driver/peer_sender.py"
STATE_JOBS = "node/state_jobs/scheduler.py"
SERVING = "node/driver/client_dispatcher.py"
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
        "an acceptor accepts below its promise",
        1,
        (
            Change(ACCEPTOR, "if message.ballot < self.promise:  # P2", "if False:"),
            _NO_PROMISE_ASSERT,
            _NO_HELD_ASSERT,
        ),
    ),
    Mutant(
        "the quorum is one too small",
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
        "Promise is sent before it is durable",
        5,
        (Change(ACCEPTOR, "self._outbox.send_after_write(sender, piece)  # P1", "self._outbox.send(sender, piece)"),),
    ),
    Mutant(
        "Accepted is sent before the acceptance is durable",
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
        "Prepare is sent before the candidate's own promise is durable",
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
        "a new leader adopts the value with the lowest reported ballot",
        9,
        (Change(PROMISES, "record.ballot > held.ballot", "record.ballot < held.ballot"),),
    ),
    Mutant(
        "a new leader ignores the values that acceptors report",
        10,
        (
            Change(
                PROPOSER,
                "recovered = self._promises.recovered_values(self._local_state.membership, above=learned_through)",
                "recovered = Promises().recovered_values(self._local_state.membership, above=learned_through)",
            ),
        ),
    ),
    Mutant(
        "a new leader does not fill gaps with no-ops",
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
        "a lagging candidate leads without catching up first",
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
        "a follower treats an acceptance of any ballot below chosen_through as chosen",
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
        "slots after a gap are released to be applied",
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
                "        self._ask(first_voters)\n",
                "        self._outbox.reads.append(ReadReady(self._slot, tuple(rounds.clear())))\n"
                "        self.is_waiting = False\n"
                "        self.due_s = self._widen_at_s = math.inf\n",
            ),
        ),
    ),
    Mutant(
        "a confirmation round's number is reused",
        18,
        (Change(READ_ROUNDS, "self.number += 1", "self.number = 1"),),
    ),
    Mutant(
        "a node starts an election without reaching a quorum",
        21,
        (
            Change(
                ELECTION,
                "        return self._is_quorum(voting)\n",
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
                "        return self._has_expired(rounds)\n",
                "        return False\n",
            ),
        ),
    ),
    Mutant(
        "a single Nack deposes the leader",
        23,
        (Change(PROPOSER, "if not membership.is_quorum(others):", "if len(others) < len(membership.voters):"),),
    ),
    Mutant(
        "a node starts an election although a peer has a working leader",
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
        "the leader counts its own vote before it is durable",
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
        "a Promise counts before all its pieces have arrived",
        0,
        (Change(PROMISES, "return len(self.pieces) == self.piece_count", "return True"),),
    ),
    Mutant(
        "a follower takes chosen_through from the leader of an older ballot",
        13,
        (
            Change(
                LEARNER,
                "        if ballot == self._hint_ballot:\n",
                "        if ballot <= self._hint_ballot:\n",
            ),
        ),
        "once a value is chosen in a slot, every later ballot proposes that value there (P5), so a record of the "
        "later ballot still holds the chosen value",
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
        "a new leader's read index does not include its barrier",
        17,
        (
            Change(
                REPLICA,
                "inflight.chosen_through, proposer.barrier_slot)",
                "inflight.chosen_through, 0)",
            ),
        ),
    ),
    Mutant(
        "each election that decides nothing opens one more slot",
        0,
        (Change(PROPOSER, "if open_count <= self._options.accept_ahead_slots_max:", "if True:"),),
        tests=("tests/unit/paxos/test_replica.py",),
    ),
    Mutant(
        "a pending barrier is never proposed",
        0,
        (Change(REPLICA, "proposer.propose_pending_barrier()", "pass"),),
        tests=("tests/unit/paxos/test_replica.py",),
    ),
    Mutant(
        "a batch takes the slot of a pending barrier",
        0,
        (Change(PROPOSER, "            and not self.is_barrier_pending\n", ""),),
        tests=("tests/unit/paxos/replication/test_proposer.py",),
    ),
    Mutant(
        "a pending barrier is proposed in a learned slot",
        0,
        (Change(PROPOSER, "if not self.inflight.is_outrun():", "if True:"),),
        tests=("tests/unit/paxos/replication/test_proposer.py",),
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
        "slots from catch-up are stored despite a gap before them",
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
        "a restarted acceptor forgets the acceptances that are not yet chosen",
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
        "a leader keeps leading after it promised a higher ballot",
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
        "an Accept overwrites a chosen value from catch-up",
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
        "sessions are reloaded in a different LRU order",
        15,
        (
            Change(
                "apply/sessions/session_table.py",
                "self._last_rank = self._last_rank + 1 if slot == self._last_slot else 0",
                "self._last_rank = 0",
            ),
        ),
    ),
    Mutant(
        "a retried command runs again",
        15,
        (
            Change("apply/sessions/session_handler.py", "        if repeated > 0:\n", "        if False:\n"),
            Change("apply/sessions/session_handler.py", "[repeated:]", ""),
        ),
    ),
    Mutant(
        "a node uses its own session settings instead of those in the log",
        15,
        (Change("apply/metadata.py", "    if stored is None:\n        return S", "    if True:\n        return S"),),
    ),
    Mutant(
        "a retry of a command that has already run gets no reply",
        16,
        (
            Change(
                "apply/sessions/session_handler.py",
                "                run.add_outcome(session.key, replies, weight, rejected)\n",
                "                pass\n",
            ),
        ),
    ),
    Mutant(
        "peers accept a wiped node under its old id",
        19,
        (Change("node/handshake_decision.py", "if known is None or known == incarnation:", "if True:"),),
    ),
    Mutant(
        "the handshake ignores the membership",
        0,
        (
            Change(
                "node/handshake_decision.py",
                "            or self.address_book.refusal_of(peer, hello.incarnation, hello.version)\n",
                "",
            ),
        ),
    ),
    Mutant(
        "the handshake refuses a peer that has prepared another cluster version",
        0,
        (Change("node/handshake_decision.py", "[CLUSTER_VERSION_LABEL, PYTHON_LABEL]", "[PYTHON_LABEL]"),),
    ),
    Mutant(
        "a node with an empty log votes before it has asked the founders about its identity",
        19,
        (Change("node/disk_guards/wiped_disk_detector.py", "now_s, blocks_vote=True)", "now_s, blocks_vote=False)"),),
    ),
    Mutant(
        "a node votes although its peers know it by another incarnation",
        19,
        (Change("node/disk_guards/wiped_disk_detector.py", "        self._replica.abstain(reason)\n", ""),),
    ),
    Mutant(
        "a node whose disk was rolled back votes",
        40,
        (Change("node/driver/peer_handler.py", "if had.lack_of(event.remembered):", "if False:"),),
    ),
    Mutant(
        "a node votes while a rollback of its disk is suspected",
        40,
        (
            Change(
                "node/driver/peer_handler.py",
                "if not self.suspected_rollbacks:\n            for",
                "if True:\n            for",
            ),
            Change(STANDING, " or self._is_rollback_suspected or ", " or "),
        ),
    ),
    Mutant(
        "the leader records votes that a peer has not sent",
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
        (
            Change(
                "node/driver/driver.py",
                "min(self.position.applier.durable_through,",
                "min(self.position.applier.applied_through,",
            ),
        ),
    ),
    Mutant(
        "a node does not report that its state differs from a quorum's",
        24,
        (Change(DIVERGENCE, "if self._local_state.membership.is_quorum(against):", "if False:"),),
    ),
    Mutant(
        "differing digests are not reported when no digest has a majority",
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
        "agreement with a minority hides a digest mismatch",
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
        "agreement at an earlier slot hides a later digest mismatch",
        24,
        (Change(DIVERGENCE, "if peer.agreed_at >= first and peer.differs_at is None]", "if peer.agreed_at]"),),
    ),
    Mutant(
        "log time goes backwards with the leader's clock",
        0,
        (
            Change(
                LOG_TIME,
                "        stamp_ms = self._current_ms(self._believed_ms, self._now_s)\n",
                "        stamp_ms = self._own_clock.lead_ms + self._now_s * 1000\n",
            ),
            Change(LOG_TIME, "        assert stamp_ms >= self._stamp_ms, (stamp_ms, self._stamp_ms)  # P11\n", ""),
        ),
    ),
    Mutant(
        "log time follows the leader's clock instead of a quorum's",
        0,
        (
            Change(
                LOG_TIME,
                "        return known[-count] if len(known) >= count else None\n",
                "        return self._own_clock.lead_ms if len(known) >= count else None\n",
            ),
        ),
    ),
    Mutant(
        "log time follows the clock that is furthest ahead",
        0,
        (Change(LOG_TIME, "        return known[-count] if", "        return known[-1] if"),),
    ),
    Mutant(
        "a step of all clocks is believed at once",
        0,
        (Change(LOG_TIME, "self._weigh_step(wall_lead_ms)", "own_clock.believe(wall_lead_ms)"),),
    ),
    Mutant(
        "a node reports the clock that it doubts",
        0,
        (
            Change(
                REPLICA,
                "self._log_time.tick(now_s, time_ms)\n",
                "time_ms\n        self._log_time.tick(now_s, time_ms)\n",
            ),
        ),
    ),
    Mutant(
        "a new leader ignores the timestamps already in the log",
        0,
        (
            Change(REPLICA, "self._log_time.on_stamp(stamp_ms)", "pass"),
            Change(REPLICA, "        self._log_time.on_stamp(log_time_ms)\n", ""),
        ),
    ),
    Mutant(
        "log time stops while it is ahead of the clocks",
        0,
        (Change(LOG_TIME, "elapsed_ms * (1 - SLEW), lead_ms", "0, lead_ms"),),
    ),
    Mutant(
        "catch-up keeps asking a peer that does not respond",
        0,
        (Change(CATCH_UP, "        self._request.peer.is_silent = True\n", ""),),
    ),
    Mutant(
        "no snapshot is fetched for a corrupt slot that a peer's log lacks too",
        0,
        (
            Change(
                CATCH_UP,
                "            if not sources or (slot == self.next_wanted and self._awaits_follower(sources, now_s)):\n",
                "            sources = ahead\n"
                "            if len(able) == len(ahead) or any(slot in peer.lacks for peer in ahead):\n",
            ),
        ),
    ),
    Mutant(
        "the applier does not check a session's key",
        0,
        (
            Change(
                "apply/sessions/session_table.py",
                "return session if session is not None and session.key == key else None",
                "return session",
            ),
        ),
    ),
    Mutant(
        "a node admits a submission without checking the session's secret",
        0,
        (Change("wire/client_messages.py", "    if session_key(message.secret, name) != key and", "    if False and"),),
    ),
    Mutant(
        "replies go to the last connection that used the session id, whatever its key",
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
        "a candidate still reports the previous leader",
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
        "a late submission on an old connection redirects the session's replies to it",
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
        "clients are not asked to resend after a snapshot is installed",
        0,
        (Change(DRIVER, "discard()\n        self.clients.request_resend()\n", "discard()\n"),),
    ),
    Mutant(
        "cached replies are dropped before the client acknowledges them",
        15,
        (
            Change(
                "apply/sessions/session_table.py",
                "return replies_kept_max - self.kept_count if self.kept_bytes < REPLIES_KEPT_BYTES_MAX else 0",
                "return 2**20",
            ),
            Change(
                "apply/sessions/session_table.py",
                "        self.kept.append(kept)\n",
                "        self.kept.clear()\n        self.kept.append(kept)\n",
            ),
        ),
    ),
    Mutant(
        "the length of an error text counts towards a slot's reply limit",
        24,
        (
            Change(
                "apply/execution/command_loop.py",
                "        run.weight += FAILURE_BYTES_MAX\n",
                "        run.weight += len(text)\n",
            ),
        ),
        tests=("tests/unit/apply/test_one_slot.py",),  # the simulator does not scale down these MiB-sized limits
    ),
    Mutant(
        "the digest includes error texts",
        24,
        (Change("apply/digest.py", "_without_error_texts(message) if failed else ", ""),),
    ),
    Mutant(
        "a restarted node keeps the log entries that an installed snapshot replaced",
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
        "an acceptance is written to a slot that a snapshot being installed covers",
        0,
        (
            Change(
                ACCEPTOR, "if is_news and not is_own and message.slot <= local_state.installing_through:", "if False:"
            ),
            Change(PROPOSER, "            and not self.inflight.is_outrun()\n", ""),
        ),
    ),
    Mutant(
        "installing a snapshot discards later slots received by catch-up",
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
        "a catch-up reply includes slots that are accepted but not chosen",
        13,
        (
            Change(
                TEACHER,
                "min(window.end - 1, state.chosen_through)",
                "state.chosen_through + options.accept_ahead_slots_max",
            ),
            Change(
                TEACHER,
                "        assert not slots or slots[-1].slot <= self._local_state.chosen_through, slots[-1]  # P8\n",
                "",
            ),
        ),
    ),
    Mutant(
        "a node waits for the repair of a corrupt slot that a snapshot has replaced",
        0,
        (
            Change(
                STANDING,
                "        self.damaged = frozenset(slot for slot in self.damaged if slot > through)\n",
                "        pass\n",
            ),
            Change(
                ROLES,
                "        return slot in self._local_state.damaged\n",
                "        return any(damaged <= slot for damaged in self._local_state.damaged)\n",
            ),
        ),
    ),
    Mutant(
        "an unfit leader does not repeat its leadership transfer",
        0,
        (
            Change(
                LEADERSHIP,
                "        self.transfer_if_unfit()\n        self._transfer_if_replaying(",
                "        self._transfer_if_replaying(",
            ),
        ),
    ),
    Mutant(
        "a leader hands over to a voter that needs a snapshot",
        0,
        (Change(ELECTION, " or peer.is_far_behind:", ":"),),
    ),
    Mutant(
        "a voter campaigns while it fetches a snapshot",
        0,
        (Change(REPLICA, "is_fetching = self._catch_up.is_fetching", "is_fetching = False"),),
    ),
    Mutant(
        "a snapshot transfer never times out on a node that has caught up",
        0,
        (Change(REPLICA, " or self._catch_up.is_fetching", ""),),
    ),
    Mutant(
        "no node may lead when every disk is full",
        0,
        (
            Change(
                LEADERSHIP,
                "return self._local_state.may_lead and not self._health.is_disk_stalled",
                "return self._local_state.may_lead and self._health.is_able",
            ),
        ),
    ),
    Mutant(
        "a leader whose state machine is stuck keeps its role",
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
        "pieces of two different Promises are combined",
        12,
        (Change(PROMISES, "            or reported.chosen_through != message.chosen_through\n", ""),),
    ),
    Mutant(
        "an Accept's checksum is not checked",
        0,
        (Change(ACCEPTOR, "if not is_own and self._checksum(message.value) != message.crc:", "if False:"),),
    ),
    Mutant(
        "the checksums in a catch-up reply are not checked",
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
        "a snapshot chunk's checksum is not checked",
        0,
        (Change(CATCH_UP, "if self._checksum(message.data) != message.crc:", "if False:"),),
    ),
    Mutant(
        "a submission refused for full storage is queued anyway",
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
        "a reply from an earlier confirmation round counts",
        18,
        (Change(READS, "confirmed[sender] = message.round", "confirmed[sender] = self._rounds.number"),),
    ),
    Mutant(
        "an unstored commit position is lost in an iteration without a write",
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
        "a chosen membership takes effect but is not stored",
        0,
        (Change(MEMBERS, "        self._outbox.store_membership(membership)\n", ""),),
    ),
    Mutant(
        "a heartbeat reply is ignored once the next round has begun",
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
        "a node that has stepped down reports itself as the leader",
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
        "a peer still counts as disconnected after it reconnects",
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
        "slots from catch-up count as learned before they are durable",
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
        "a heartbeat reply from before the leader disconnected clears the suspicion",
        0,
        (Change(ELECTION, "suspect(self.round + 1)", "suspect(0)"),),
    ),
    Mutant(
        "a slot that is interrupted loses the replies collected so far",
        0,
        (
            Change(
                "apply/sessions/submission_runner.py",
                "                yield True\n            elif",
                "                yield True\n"
                "                run.replies, run.failed, run.weight = [], [], 0\n            elif",
            ),
        ),
    ),
    Mutant(
        "a flush includes a partly applied slot",
        20,
        (Change("apply/applier.py", "is_busy or self.is_inside_slot:", "is_busy:"),),
    ),
    Mutant(
        "a read is answered from a partly applied slot",
        17,
        (
            Change(
                "node/driver/driver.py",
                "if self.clients.reads.are_ready() and not self.position.applier.is_inside_slot:",
                "if self.clients.reads.are_ready():",
            ),
            Change(
                "apply/applier.py",
                '        assert not self.is_inside_slot, "a read inside a slot would see a part of it"\n',
                "",
            ),
        ),
    ),
    Mutant(
        "the driver sends messages before the write that they depend on is durable",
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
        "one durable write releases the messages held for later writes",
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
        "no flush starts while every iteration ends in the middle of a slot",
        0,
        (Change(APPLYING, "            jobs.set_aside()  #", "            #"),),
    ),
    Mutant(
        "slots are applied while a snapshot is being installed",
        0,
        (
            Change(
                APPLYING,
                "self._jobs.is_installing or self._is_level()",
                "self._is_level()",
            ),
            Change(APPLYING, " or jobs.is_installing:", ":"),
        ),
    ),
    Mutant(
        "the core is told of an installed snapshot before the compaction point is durable",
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
        "new messages overtake those buffered for a peer",
        0,
        (Change(THRIFTY, "        kept = self._kept.pop(peer, None)\n", "        kept = None\n"),),
    ),
    Mutant(
        "messages buffered for a peer are never sent",
        0,
        (Change(THRIFTY, "            self._send(peer, messages)\n", "            messages.clear()\n"),),
    ),
    Mutant(
        "an interrupted snapshot transfer resumes past the bytes received",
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
        "a transfer whose snapshot is closed continues in the middle of another snapshot",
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
        "chosen slots that do not fit in the apply buffer are skipped",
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
        (Change(CLIENT_READS, "if ready.slot > applied_through:", "if False:"),),
    ),
    Mutant(
        "the rest of a client's frame is lost when the iteration runs out of time",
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
        "the rest of a client's frame is queued behind that client's next frame",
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
        "an iteration that runs out of time drops the remaining events",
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
        "a flush that failed on a full disk is not retried",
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
        "compaction removes slots that a peer needs after its snapshot transfer",
        0,
        (Change(DRIVER, "if unneeded_through < through and not self._log_port.is_short():", "if False:"),),
    ),
    Mutant(
        "the log is compacted up to the applied slot, ignoring flushes and other members",
        0,
        (
            Change(
                DRIVER,
                "through = min(self.position.applier.durable_through, self.replica.spared_through)",
                "through = self.applied_through",
            ),
        ),
    ),
    Mutant(
        "a slow client never gets the messages that did not fit in its connection",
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
        "a finished state job overwrites the flag that the log's disk is full",
        0,
        (
            Change(
                DRIVER,
                "        self.jobs.on_done(event.job, event.result, event.error, self.now_s)\n",
                "        self.jobs.on_done(event.job, event.result, event.error, self.now_s)\n"
                "        self.jobs.space.is_log_full = self.jobs.is_full\n",
            ),
        ),
    ),
    Mutant(
        "only the log's disk counts for full storage, not the state's",
        0,
        (Change("node/state_jobs/space_guard.py", " or self._is_state_full() or", " or"),),
    ),
    Mutant(
        "the id of a pending read is reused",
        0,
        (Change(CLIENT_READS, "self._last_id += 1", "self._last_id = len(self.reads)"),),
    ),
    Mutant(
        "handled client requests are never subtracted from the inbox quota",
        0,
        (Change(CLIENT_INBOX, "            self._quota.add(tenant, -weight)\n", "            pass\n"),),
    ),
    Mutant(
        "a log subscriber is sent slots that are not applied",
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
        "a log subscriber is sent more slots than its credit allows",
        0,
        (Change(FOLLOWERS, "        subscription.credit -= len(records)\n", ""),),
    ),
    Mutant(
        "a log subscriber misses the slots that did not fit in one batch",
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
        "the old applier stays in use after a snapshot is installed",
        0,
        (Change("node/clients/position.py", "        self.applier = self._make_applier()\n", ""),),
    ),
    Mutant(
        "a snapshot installation is not retried after a full disk",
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
        "a reply for a disconnected client goes to another client",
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
        "no flush is scheduled after the first one",
        0,
        (
            Change(
                STATE_JOBS,
                "        if not self.is_full:\n            self._flush_at_s = 0.0\n        return True",
                "        return self._job is None or True",
            ),
            Change(
                STATE_JOBS,
                "        self._flush_at_s = now_s + pause_s\n        self._position.applier.end_flush()",
                "        self._flush_at_s = math.inf\n        self._position.applier.end_flush()",
            ),
        ),
    ),
    Mutant(
        "a log subscriber is sent entries that an installed snapshot has replaced",
        0,
        (Change("node/driver/subscription_feed.py", "return is_whole and ", "return "),),
    ),
    Mutant(
        "a corrupt slot is read repeatedly for a log subscriber",
        0,
        (Change(DRIVER, "        if self.replica.is_damaged(first):\n            return []\n", ""),),
    ),
    Mutant(
        "a log subscriber waits for a corrupt slot that no peer has",
        0,
        (Change("node/clients/position.py", "return slot if is_lost else", "return"),),
    ),
    Mutant(
        "snapshots are fetched repeatedly for a corrupt slot that is already applied",
        0,
        (Change(CATCH_UP, "            if slot <= self._local_state.applied_through:\n", "            if False:\n"),),
    ),
    Mutant(
        "a client that finds no leader reconnects without a backoff",
        0,
        (
            Change(
                "client/core/connection_state.py", "        return self._backoff.next_s()\n", "        return 0.0005\n"
            ),
        ),
    ),
    Mutant(
        "a client reports a sent but unanswered command as certainly not applied",
        0,
        (Change("client/core/session.py", "    if call.is_sent:\n", "    if False:\n"),),
    ),
    Mutant(
        "a client ignores a new gap report while an earlier resend is due",
        0,
        (
            Change(
                "client/core/retry.py",
                "self.due_from = pending.first\n        if self._last_resend_from",
                "self.due_from = self.due_from or pending.first\n        if self._last_resend_from",
            ),
        ),
        tests=("tests/unit/client/core/test_retry.py",),
    ),
    Mutant(
        "a client never disconnects from a node that hangs",
        0,
        (
            Change(
                "client/core/keepalive.py",
                "return Verdict.LEAVE if is_hung else Verdict.WAIT",
                "return Verdict.WAIT",
            ),
        ),
        tests=("tests/unit/client/core/test_connection_state.py",),
    ),
    Mutant(
        "a client loses its unanswered reads when the connection closes",
        0,
        (
            Change(
                "client/core/reads.py",
                "        for read in reversed(self._sent.take_all()):\n            self._put_back(read)\n",
                "        self._sent.take_all()\n",
            ),
        ),
    ),
    Mutant(
        "commands that may have run are resent in a new session after the old one expires",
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
        "a delayed batch sets no timer",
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
        "a delayed batch is never proposed",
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
        "a silent peer connection is never reset",
        0,
        (Change(SILENCE, "        elif rounds - since >= self._rounds_max:\n", "        elif False:\n"),),
    ),
    Mutant(
        "the failure detector never counts missed heartbeat rounds",
        0,
        (Change(HEARING, "            peer.silent_quarters += 1 if peer.is_inside_message else quarters\n", ""),),
    ),
    Mutant(
        "a value is resent while its first copy may still be in transit",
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
        "a leader counts as silent while its large message is still arriving",
        0,
        (
            Change(
                HEARING,
                "self._options.leader_patience_rounds\n            peer.is_inside_message = True",
                "0\n            peer.is_inside_message = False",
            ),
        ),
    ),
    Mutant(
        "a leader counts followers only by their replies, not by their heartbeats",
        0,
        (Change(PEERS, "(self.follows_round == round_heard or is_busy)", "False"),),
    ),
    Mutant(
        "a peer connection is reset although it delivers bytes",
        0,
        (Change(SILENCE, "if rounds == 1 or received != before:", "if rounds == 1:"),),
    ),
    Mutant(
        "a silent peer connection is reset too early",
        0,
        (Change(SILENCE, "rounds - since >= self._rounds_max", "rounds - since >= 1"),),
    ),
    Mutant(
        "shortened heartbeat rounds count as full rounds of silence",
        0,
        (Change(ELECTION, "quarters = 1 if self._timeout.is_suspicious else QUARTERS", "quarters = QUARTERS"),),
    ),
    Mutant(
        "a command sees the session's previous timestamp instead of its slot's",
        0,
        (
            Change(
                "apply/sessions/submission_runner.py",
                "run, time_ms)\n            payloads = payloads[ran:]",
                "run, session.last_time_ms)\n            payloads = payloads[ran:]",
            ),
        ),
    ),
    Mutant(
        "sessions expire ten times too early",
        0,
        (Change(SESSIONS, "self.options.session_idle_max_s * 1000", "self.options.session_idle_max_s * 100"),),
    ),
    Mutant(
        "a cached reply to a retry marks the wrong commands as failed",
        0,
        (Change(SESSIONS, "[position - start for position in positions", "[position for position in positions"),),
    ),
    Mutant(
        "reopening an unused session does not refresh its place in the eviction order",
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
        "a read joins a confirmation round that started before it arrived",
        18,
        (
            Change(
                READ_ROUNDS,
                "self.waiting.append(read_id)",
                "(self.in_flight[-1][1] if self.in_flight else self.waiting).append(read_id)",
            ),
        ),
    ),
    Mutant(
        "a scan inside a command misses that command's own writes",
        0,
        (
            Change(
                "apply/execution/state_access.py",
                "if first <= key and (last is None or key < last):",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "a second command with a MemoryError in the same slot fails without a retry",
        0,
        (
            Change(
                "apply/execution/command_loop.py",
                "self._run_again != (run.slot, offset):",
                "(self._run_again or (0,))[0] != run.slot:",
            ),
        ),
    ),
    Mutant(
        "a late transfer request from a deposed leader starts an election",
        0,
        (Change(LEADERSHIP, "is_late = message.ballot < self._acceptor.promise or is_superseded", "is_late = False"),),
    ),
    Mutant(
        "a follower without clients delays applying without a time limit",
        0,
        (Change("node/driver/apply_queue.py", "now_s < self._until_s and ", ""),),
    ),
    Mutant(
        "a follower that delays applying sets no timer",
        0,
        (Change(APPLYING, "            self.deadline_s = self._delay.deadline_s\n", ""),),
        tests=("tests/unit/node/driver/test_apply_delay.py",),
    ),
    Mutant(
        "a follower delays applying although it has clients",
        0,
        (Change("node/driver/apply_queue.py", " and not self._clients", ""),),
        tests=("tests/unit/node/driver/test_apply_delay.py",),
    ),
    Mutant(
        "applying the delayed slots takes a full-length iteration and holds up votes",
        0,
        (Change(APPLYING, "min(SHORT_TURN_S, self.turn_s)", "self._options.turn_s_max"),),
        tests=("tests/unit/node/driver/test_apply_delay.py",),
    ),
    Mutant(
        "the leader keeps deferring Accepts to a peer although the previous slot is not chosen",
        0,
        (Change("node/driver/peer_sender.py", " and self._is_chosen(Slot(slot - 1))", ""),),
        tests=("tests/unit/node/driver/test_peer_sender.py",),
    ),
    Mutant(
        "a candidate keeps campaigning after it hears a leader with a higher ballot",
        0,
        (Change(LEADERSHIP, "if self._proposer.is_candidate and ballot > self._proposer.ballot:", "if False:"),),
    ),
    Mutant(
        "a node with a full disk keeps closing the snapshot that a peer is fetching",
        0,
        (
            Change(
                "node/state_jobs/open_snapshots.py", "self.are_harmless = not self._kept", "self.are_harmless = False"
            ),
        ),
    ),
    Mutant(
        "a snapshot is closed while its receiver backs off",
        0,
        (Change("node/state_jobs/open_snapshots.py", "if self._is_needed(entry) else", "if False else"),),
        tests=("tests/unit/node/state_jobs/test_open_snapshots.py",),
    ),
    Mutant(
        "a snapshot stays open for a receiver that has installed it",
        0,
        (
            Change(
                "node/state_jobs/open_snapshots.py", "reply.applied_through < entry.snapshot.applied_through", "True"
            ),
        ),
        tests=("tests/unit/node/state_jobs/test_open_snapshots.py",),
    ),
    Mutant(
        "a node waits for a stalled snapshot although a peer's log has the missing slots",
        0,
        (Change("paxos/catch_up/requester.py", "if heard or (transfer.failures", "if (transfer.failures"),),
    ),
    Mutant(
        "a query's error is returned as a successful answer",
        0,
        (Change(CLIENT_READS, "failed.append(len(answers))", "pass"),),
    ),
    Mutant(
        "a query's failure is attributed to the first query of its message",
        0,
        (Change(CLIENT_READS, "failed.append(len(answers))", "failed.append(0)"),),
    ),
    Mutant(
        "a stopping node waits a flush interval before its last flush",
        0,
        (Change(STATE_JOBS, "self._flush_at_s = self._flush_after_s = 0.0", "self._flush_at_s = 0.0"),),
        tests=("tests/unit/node/driver/test_apply_delay.py",),
    ),
    Mutant(
        "lag is measured against the node's own log",
        0,
        (Change(LEADERSHIP, "watch_lag(self._committed(),", "watch_lag(self._local_state.chosen_through,"),),
        tests=("tests/unit/sim/test_busy_leader.py",),
    ),
    Mutant(
        "one node's pauses grow the election timeout",
        0,
        (Change("paxos/leader/pause_tracker.py", "])[-2]", "])[-1]"),),
        tests=("tests/unit/sim/test_busy_leader.py",),
    ),
    Mutant(
        "a leader that hears late restarts the extra wait",
        0,
        (Change(ELECTION, "is_awaited and not needs_reply", "is_awaited"),),
        tests=("tests/unit/sim/test_busy_leader.py",),
    ),
    Mutant(
        "a stopping node rests after slow work",
        0,
        (Change("node/driver/apply_queue.py", "is_resting and not self.is_stopped", "is_resting"),),
        tests=("tests/unit/node/driver/test_slow_commands.py",),
    ),
    Mutant(
        "slow work outside apply starves the commands",
        0,
        (Change("node/driver/apply_queue.py", "if self._applied_at_s == self._now_s:", "if True:"),),
        tests=("tests/unit/node/driver/test_slow_commands.py",),
    ),
    Mutant(
        "the slow work of two slots shares a turn",
        0,
        (Change("node/driver/apply_queue.py", "<= goal and self._is_over():", "<= goal and False:"),),
        tests=("tests/unit/node/driver/test_slow_commands.py",),
    ),
    Mutant(
        "a leader that got the lead by a transfer passes it on",
        0,
        (Change(LEADERSHIP, "self._is_newly_elected and self._proposer.is_settled", "self._proposer.is_settled"),),
        tests=("tests/unit/paxos/leader/test_apply_lag.py",),
    ),
)
