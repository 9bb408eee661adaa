"""Known bugs of safe deploys, at least one for each rule of docs/internals/safe-deploys.md."""

from __future__ import annotations

from .mutation import Change, Mutant

LEDGER = "apply/deploys/verified_results.py"
TALLY = "node/deploys/digest_tally.py"
CERTIFIER = "node/deploys/digest_certifier.py"
VERIFIER = "node/deploys/reply_verifier.py"
RECOVERY = "node/deploys/divergence_recovery.py"
READS = "node/clients/reads.py"
RECORD = "apply/deploys/revealed_record.py"
REVIEW = "node/deploys/untrusted_slots.py"
RECORD_TESTS = ("tests/unit/apply/test_revealed_record.py",)
REVIEW_TESTS = ("tests/unit/node/deploys/test_untrusted_slots.py",)
RECOVERY_TESTS = ("tests/unit/node/deploys/test_recovery.py",)
LEDGER_TESTS = ("tests/unit/apply/test_verified_results.py",)
TALLY_TESTS = ("tests/unit/node/deploys/test_digest_tally.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...] = ()) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


AGREEMENT = "node/deploys/result_agreement.py"
VOTE_TESTS = ("tests/unit/paxos/replication/test_leader_vote.py",)
SCENARIOS = ("tests/verification/scenarios/test_scenarios.py",)

MUTANTS = (
    _mutant(
        "V12: any digest counts as agreement",
        AGREEMENT,
        "if applier.digest_after(slot) == digest:",
        "if True:",
        SCENARIOS,
    ),
    _mutant(
        "V12: two voters of five are enough",
        AGREEMENT,
        "[-replica.membership.quorum_count]",
        "[-2]",
        SCENARIOS,
    ),
    _mutant(
        "V12: a stale read sees an unverified slot",
        READS,
        "partial(answer, is_verified=True)",
        "partial(answer)",
        SCENARIOS,
    ),
    _mutant(
        "V13: a digest is not recorded before it is sent",
        RECORD,
        "        if fields := self._read_part(_VOUCHED_AT):",
        "        if fields := None:",
        SCENARIOS,
    ),
    _mutant(
        "V13: a voter in doubt counts",
        CERTIFIER,
        "voters - census.in_doubt",
        "voters",
        SCENARIOS,
    ),
    _mutant(
        "V14: a sole voter replies before the flush",
        AGREEMENT,
        "if self._jobs.is_full else BEFORE_LOG",
        "if True else BEFORE_LOG",
        SCENARIOS,
    ),
    _mutant(
        "V14: a sole voter certifies before the flush",
        CERTIFIER,
        "if self._agreement.is_flushing_first else",
        "if False else",
        SCENARIOS,
    ),
    _mutant(
        "V15: the voters change before the released results are certified",
        CERTIFIER,
        "state.certified_slot < slot <= released_through",
        "False",
        SCENARIOS,
    ),
    _mutant(
        "V15: the voters change during a halt",
        CERTIFIER,
        "        if self.halt is not None:\n            reason",
        "        if False:\n            reason",
        SCENARIOS,
    ),
    _mutant(
        "V15: a sole voter flushes guarded slots while the voters change",
        AGREEMENT,
        " and not self.is_changing_voters",
        "",
        SCENARIOS,
    ),
    _mutant(
        "V15: the voters change while the guard ends",
        CERTIFIER,
        "state.is_guarded and is_guard_steady",
        "state.is_guarded",
        SCENARIOS,
    ),
    _mutant(
        "V16: a deploy ends a tie",
        LEDGER,
        "self.tied_through = slot",
        "pass",
        SCENARIOS,
    ),
    _mutant(
        "V16: a tie holds back a revealed result",
        CERTIFIER,
        "best_revealed(base, chains, census.records)",
        "None",
        SCENARIOS,
    ),
    _mutant(
        "V16: a node is trusted beyond what it has revealed",
        TALLY,
        "min(chain.trusted_through, records[node].slot)",
        "chain.trusted_through",
        SCENARIOS,
    ),
    _mutant(
        "V16: only the leader's digest can end a tie",
        TALLY,
        "max(chains, key=count_votes)",
        "next(iter(chains))",
        SCENARIOS,
    ),
    _mutant(
        "V16: one corrected node ends a tie",
        CERTIFIER,
        "self._is_tie_binding or (is_same_code",
        "(is_same_code",
        SCENARIOS,
    ),
    _mutant(
        "P12: the read index omits the announced vote",
        "paxos/replica.py",
        "inflight.chosen_through, inflight.announced_vote,",
        "inflight.chosen_through,",
        VOTE_TESTS,
    ),
    _mutant(
        "P12: any two votes are a quorum",
        "paxos/replica.py",
        " and membership.is_quorum({self.node, leader})",
        "",
        VOTE_TESTS,
    ),
    _mutant(
        "P12: a vote is announced before it is durable",
        "paxos/replication/inflight.py",
        "min(self.undurable, default=self.next_slot)",
        "self.next_slot",
        VOTE_TESTS,
    ),
    _mutant(
        "a request for digests has a new ballot and an old number", CERTIFIER, "if ballot != self.ballot:", "if False:"
    ),
    _mutant(
        "P6: a request for digests announces slots that the leader has only learned",
        CERTIFIER,
        "self._replica.announced_position",
        "self.ballot, self._replica.chosen_through",
    ),
    _mutant(
        "V2: a certificate need not name the previous one",
        LEDGER,
        "if extends and state.certified_slot",
        "if state.certified_slot",
        LEDGER_TESTS,
    ),
    _mutant(
        "V2: a node that contradicts the previous certificate may support the next",
        TALLY,
        "    if not extends(chains[reference], base):  # V2\n        return\n",
        "",
        TALLY_TESTS,
    ),
    _mutant(
        "V2: a leader stops without certifying its last slot",
        VERIFIER,
        "applier.durable_through >= slot) and is_certified",
        "applier.durable_through >= slot)",
    ),
    _mutant(
        "V3: a reply in a guarded slot is sent without a certificate",
        VERIFIER,
        "        if slot <= applier.committed_through:\n",
        "        if True:\n",
    ),
    _mutant(
        "V3: the next batch does not wait for the previous batch's certificate",
        VERIFIER,
        "self._replica.delay_next_batch(now_s + CERTIFICATE_WAIT_S)",
        "pass",
    ),
    _mutant(
        "V3: a read of unverified state is answered at once",
        READS,
        "        if response.applied_through <= self._position.committed_through:\n",
        "        if True:\n",
    ),
    _mutant(
        "V3: the code in force needs no certificate in a guarded slot",
        LEDGER,
        "            if is_guarded and self._code:\n",
        "            if is_guarded and self._code and before.in_force != self._code:\n",
    ),
    _mutant(
        "V3: a result is released before earlier unverified results",
        LEDGER,
        "        return through\n",
        "        return through if self.is_checking else applied_through\n",
        LEDGER_TESTS,
    ),
    _mutant(
        "V3: a voter with other code does not turn the guard on",
        CERTIFIER,
        "census.wants_guard or codes.keys() != {state.in_force}",
        "census.wants_guard",
    ),
    _mutant(
        "V3: the guard ends while a voter runs other code",
        CERTIFIER,
        "stays_guarded = census.wants_guard or len(codes) > 1",
        "stays_guarded = census.wants_guard",
    ),
    _mutant(
        "V3: a candidate with other code does not guard its first batch",
        VERIFIER,
        "            self._certifier.guard_own_batches()\n",
        "",
    ),
    _mutant(
        "V4: results of other code in unguarded slots count as verified",
        LEDGER,
        "                    self._unverified.append(slot)  # V4\n",
        "",
    ),
    _mutant(
        "V4: a quorum without a trusted node may certify",
        TALLY,
        "if base.slot < slot <= trusted_through:",
        "if base.slot < slot:",
    ),
    _mutant(
        "V5: unverified state is flushed",
        "node/state_jobs/scheduler.py",
        "if self.set_aside() and not self.is_flush_withheld:",
        "if self.set_aside():",
    ),
    _mutant(
        "V5: a restarted node flushes slots that a certificate in its log overrules",
        "node/deploys/flush_gate.py",
        " and state.certified_slot >= self._disputed_through",
        "",
    ),
    _mutant(
        "V6: a certificate is not compared with the node's own digest",
        LEDGER,
        "if own != certificate.digest and not is_forgotten:",
        "if False:",
    ),
    _mutant(
        "V6: a refuted node answers reads",
        READS,
        "if applier.refutation is not None or applier.is_stateless:",
        "if applier.is_stateless:",
    ),
    _mutant(
        "V6: a divergence under the same code is repaired instead of raising an error",
        VERIFIER,
        "        if not refutation.is_explained:\n",
        "        if False:\n",
    ),
    _mutant(
        "V6: a node is ready again as soon as it has a snapshot",
        VERIFIER,
        "state is not None and state.in_force == self.code:",
        "state is not None:",
    ),
    _mutant(
        "V6: snapshots are fetched without a backoff",
        RECOVERY,
        "self._fetch_at_s = now_s + self._backoff_s",
        "self._fetch_at_s = now_s",
    ),
    _mutant(
        "V7: the leader's code wins a tie",
        CERTIFIER,
        "best_trusted(base, chains, in_force)",
        "best_trusted(base, chains, ())",
    ),
    _mutant(
        "V7: a tie is broken under a permanent guard",
        CERTIFIER,
        "if not (are_all_trusted and self._needs_quorum(census)):",
        "if True:",
    ),
    _mutant(
        "V8: the leader does not wait for a trusted node",
        CERTIFIER,
        "may_decide = has_waited_long or reached.issuperset(members)",
        "may_decide = True",
    ),
    _mutant(
        "V8: flushed state is kept although a certificate of unverifiable slots contradicts it",
        LEDGER,
        "is_forgotten = slot < self._known_from and",
        "is_forgotten = slot <= self._known_from or slot < self._known_from and",
        LEDGER_TESTS,
    ),
    _mutant(
        "V8: a replayed certificate of unverifiable slots refutes the flushed state that it verified",
        LEDGER,
        " and slot >= self._certified_before_start",
        "",
        LEDGER_TESTS,
    ),
    _mutant(
        "V9: a witness counts as agreeing although both other voters run",
        CERTIFIER,
        "needed = min(quorum, running - stateless)",
        "needed = max(1, quorum - stateless)",
    ),
    _mutant(
        "V9: a certificate always needs a quorum of voters that store state",
        CERTIFIER,
        "needed = min(quorum, running - stateless)",
        "needed = quorum",
    ),
    _mutant(
        "V8: the leader does not wait for an absent member",
        REVIEW,
        "if awaited := unsure.difference(waived):",
        "if awaited := set():",
    ),
    _mutant(
        "V8: the leader does not wait for a learner",
        CERTIFIER,
        "members = replica.membership.full_replicas",
        "members = set(replica.membership.states)",
    ),
    _mutant("V8: the leader forgets a member that was removed", CERTIFIER, "(*members, *chain.departed)", "members"),
    _mutant(
        "V8: the leader certifies results that contradict a record",
        REVIEW,
        "if contradicted := tuple(differing):",
        "if contradicted := ():",
    ),
    _mutant(
        "V8: a lost record raises no alert",
        REVIEW,
        " or known[node].unknown_through >= first",
        "",
    ),
    _mutant(
        "V8: every certificate without a trusted node raises the alert",
        REVIEW,
        "Basis.UNVERIFIED if unsure else Basis.UNREVEALED",
        "Basis.UNVERIFIED",
    ),
    _mutant(
        "V8: a record counts although its hold ends too early",
        REVIEW,
        " and one.held_through >= last",
        "",
        REVIEW_TESTS,
    ),
    _mutant("V8: an operator may name any member", REVIEW, "if set(without) != set(halt.awaited):", "if False:"),
    _mutant("V8: a halted leader takes commands", CERTIFIER, "            or self.halt is not None\n", ""),
    _mutant(
        "V9: a paused leader proposes timer ticks", "node/driver/timer_ticks.py", " or self._verifier.is_paused", ""
    ),
    _mutant(
        "V9: certificates advance log time during the pause",
        "paxos/replication/log_time.py",
        "        if self.is_frozen:\n",
        "        if False:\n",
    ),
    _mutant(
        "V9: the pause ends during a snapshot transfer",
        CERTIFIER,
        "if before.fetched_bytes < report.fetched_bytes and",
        "if False and",
    ),
    _mutant(
        "V9: the code in force fetches futile snapshots without a backoff",
        VERIFIER,
        " and not message.is_snapshot_futile",
        "",
    ),
    _mutant(
        "V6: the backoff restarts after every snapshot",
        RECOVERY,
        " and now_s > self._refuted_at_s + self._options.verify_backoff_s_max",
        "",
        RECOVERY_TESTS,
    ),
    _mutant(
        "code that is too new fetches snapshots in a loop",
        RECOVERY,
        "if is_due and not is_newer_state_known:",
        "if False:",
        RECOVERY_TESTS,
    ),
    _mutant(
        "V6: a refuted node names the supporter's code instead of the code in force",
        LEDGER,
        "state.in_force if was_in_force else certificate.code",
        "certificate.code",
    ),
    _mutant(
        "V10: a result is revealed without a record",
        LEDGER,
        "            self.record.store(newest, self._digests[newest])  # V10\n",
        "            pass\n",
    ),
    _mutant(
        "V10: a flushed or installed state is not recorded",
        LEDGER,
        "        self.record.store(stored.slot, stored.digest)\n",
        "",
        RECORD_TESTS,
    ),
    _mutant(
        "V10: a replay is trusted without comparing it with the record",
        LEDGER,
        "if digest == self.record.digest:",
        "if True:",
    ),
    _mutant(
        "V10: a replay that reproduces the record stays untrusted",
        LEDGER,
        "if slot == self._replayed_slot:",
        "if False:",
    ),
    _mutant(
        "V10: the code in force may contradict the record", LEDGER, "elif self.is_record_binding and", "elif False and"
    ),
    _mutant("V10: a record of another boot is trusted", RECORD, "xxh3_64_intdigest(owner)", "0", RECORD_TESTS),
    _mutant(
        "V10: a node without a record claims that it revealed nothing",
        RECORD,
        "EVERY_SLOT if recovered.damaged_reason else last",
        "BEFORE_LOG",
    ),
    _mutant(
        "V10: the record has one copy",
        RECORD,
        "        self._memory[second_at : second_at + _COPY_BYTES] = copy\n",
        "",
        RECORD_TESTS,
    ),
    _mutant(
        "V10: a stopping voter keeps accepting",
        "paxos/replica.py",
        "if self._is_accepting or sender == self.node:",
        "if True:",
    ),
    _mutant(
        "V10: a stopping voter does not apply the slots that it accepted",
        VERIFIER,
        "replica.accepted_through if is_following else BEFORE_LOG",
        "BEFORE_LOG",
    ),
    _mutant("V11: a held result is revealed", LEDGER, "elif slot <= self.record.held_through:", "elif False:"),
    _mutant(
        "V11: a hold does not survive the process",
        RECORD,
        "        self._write()\n        return Revealed",
        "        return Revealed",
        RECORD_TESTS,
    ),
    _mutant(
        "V11: a new member reveals results from before it joined",
        RECORD,
        "if last <= applied_through:",
        "if False:",
        RECORD_TESTS,
    ),
    _mutant(
        "V11: a new member holds its results back for ever",
        RECORD,
        "chosen_through if self.held_through == EVERY_SLOT else self.held_through",
        "self.held_through",
    ),
    _mutant(
        "V10: a replay is flushed before it reaches the record",
        "node/deploys/flush_gate.py",
        "max(self._chosen_at_start, applier.revealed_at_start)",
        "self._chosen_at_start",
    ),
    _mutant(
        "V10: a node gives up a revealed result without the alert",
        RECOVERY,
        " and refutation.is_by_record:",
        " and False:",
    ),
)
