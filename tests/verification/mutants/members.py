"""Mutants of membership changes. Those without ``tests`` must be caught by the scenarios or the simulator."""

from .mutation import Change, Mutant

ACCEPTOR = "paxos/replication/acceptor.py"
PROPOSER = "paxos/replication/proposer.py"
ELECTION = "paxos/leader/election.py"
REPLICA = "paxos/replica.py"
LEADERSHIP = "paxos/leader/leadership.py"
PROMISES = "paxos/replication/promises.py"
STANDING = "paxos/shared/local_state.py"
ROLES = "paxos/replica.py"
MEMBERS = "paxos/reconfiguration/change.py"
DRIVER = "node/driver/driver.py"
RETENTION = "paxos/catch_up/witness_retention.py"
PREFLIGHT = "paxos/reconfiguration/preflight.py"

MUTANTS = (
    Mutant(
        "a leader keeps its ballot after a membership change and counts the new voters",
        0,
        (
            Change(
                MEMBERS,
                "        if is_own or role in (Role.PREPARING, Role.CATCHING_UP):\n",
                "        if is_own:\n"
                "            self._proposer.stop_slot = BEFORE_LOG\n"
                "        elif role in (Role.PREPARING, Role.CATCHING_UP):\n",
            ),
            Change(
                ACCEPTOR,
                "        self.promise = max(self.promise, floor_of_era(self._local_state.membership.era))\n",
                "        pass\n",
            ),
        ),
    ),
    Mutant(
        "two membership changes with the same version both take effect",
        0,
        (
            Change(
                "paxos/membership.py",
                "return self.version == other.version + 1",
                "return self.version >= other.version and self != other",
            ),
            Change(
                STANDING,
                "        assert membership.version > self.membership.version, (membership, self.membership)\n",
                "",
            ),
        ),
    ),
    Mutant(
        "a new leader adopts values reported after a membership change",
        0,
        (
            Change(
                PROMISES,
                "                    return RecoveredValues([*values, record], change, len(found))\n",
                "                    values.append(record)\n                    continue\n",
            ),
        ),
    ),
    Mutant(
        "a new leader adopts a membership change although a later slot has a higher ballot",
        0,
        (
            Change(
                PROMISES,
                "if all(later.ballot <= record.ballot for slot, later in found.items() if slot > number):",
                "if True:",
            ),
        ),
    ),
    Mutant(
        "a leader serves reads after a membership change has ended its ballot",
        0,
        (
            Change(
                REPLICA,
                "        if proposer.stop_slot and proposer.is_stopped:\n            self._leadership.on_stopped()\n",
                "",
            ),
            Change(ROLES, " or self._proposer.is_stopped:  # M5", ":"),
        ),
    ),
    Mutant(
        "the old voters confirm reads although phase 1 found a membership change",
        0,
        (Change(REPLICA, " and not proposer.has_adopted_stop:  # M13", ":"),),
    ),
    Mutant(
        "commands are proposed after a pending membership change",
        0,
        (
            Change(PROPOSER, "            and not self.stop_slot\n", ""),
            Change(
                PROPOSER,
                "            assert self.inflight.next_slot == self.stop_slot + 1, "
                "(self.inflight.next_slot, self.stop_slot)  # M2\n",
                "            pass\n",
            ),
        ),
    ),
    Mutant(
        "candidates and acceptors use ballots of a configuration epoch that they have not learned",
        0,
        (
            Change(ELECTION, " and ballot.round < self._local_state.rounds_end:", ":"),
            Change(ACCEPTOR, "            return ballot.round < local_state.rounds_end\n", "            return True\n"),
            Change(
                LEADERSHIP,
                "        assert above.era == self._local_state.membership.era, "
                "(above, self._local_state.membership)  # M3\n",
                "",
            ),
        ),
    ),
    Mutant(
        "a membership change is proposed although the leader's checks refuse it",
        0,
        (
            Change(
                MEMBERS,
                "        if refusal is not None or is_dry_run:\n",
                "        if is_dry_run:\n",
            ),
            Change(
                PROPOSER,
                "        assert self.can_change_members, "
                "(self.role, self.stop_slot, self.inflight.chosen_through)  # M1\n",
                "",
            ),
        ),
    ),
    Mutant(
        "a learner that abstains becomes a voter",
        0,
        (Change(PREFLIGHT, "        if abstaining:\n", "        if False:\n"),),
    ),
    Mutant(
        "a node votes although the membership records another data directory for it",
        0,
        (Change(STANDING, "self._damaged_reason or self._foreign_reason", "self._damaged_reason"),),
    ),
    Mutant(
        "peer connections are not updated after a membership change",
        0,
        (
            Change(
                "node/driver/peer_handler.py",
                "        self.address_book.follow(self._replica.membership)\n        self._update_links()\n",
                "",
            ),
        ),
    ),
    Mutant(
        "a membership change drops the addresses of the other members",
        0,
        (Change(MEMBERS, "merge_member_info(current.described, updates, ", "merge_member_info((), updates, "),),
    ),
    Mutant(
        "connected clients are not told of new members",
        0,
        (Change("node/driver/driver.py", "for link in clients.links:", "for link in ():"),),
        tests=("tests/unit/node/test_members.py",),
    ),
    Mutant(
        "a Prepare of a newer configuration epoch is dropped instead of deferred",
        0,
        (Change(MEMBERS, "        self._deferred_prepare = sender.node, message\n", ""),),
    ),
    Mutant(
        "a removed node is told to exit while the new voters may need it",
        0,
        (Change(MEMBERS, "        if self.is_settled and sender", "        if sender"),),
    ),
    Mutant(
        "a member exits on a Removed message that its own log does not confirm",
        0,
        (Change(MEMBERS, "        if self._local_state.node not in membership.members:\n", "        if True:\n"),),
    ),
    Mutant(
        "a removed node is never told to exit",
        0,
        (Change(MEMBERS, "                    self._release(sender)\n", ""),),
    ),
    Mutant(
        "learners find out about chosen slots only from heartbeats",
        0,
        (Change(REPLICA, "        self._responder.on_released(released)\n", ""),),
    ),
    Mutant(
        "a node that rejoins under a new id keeps its old log and promise",
        0,
        (
            Change(
                "storage/datadir/rejoin.py",
                "            remove_directory(log_path)\n"
                "            log_path.mkdir(mode=0o700)\n            create_log(log_path, identity)\n",
                "            with open_environment(log_path, 2**24) as env, env.begin(write=True) as transaction:\n"
                '                transaction.put(b"identity", encode_identity(identity))\n',
            ),
            Change(
                "storage/datadir/rejoin.py",
                "from replog.storage.files.atomic import fsync_directory, write_durably\n",
                "from replog.storage.files.atomic import fsync_directory, write_durably\n"
                "from replog.storage.lmdb.environment import open_environment\n",
            ),
        ),
        tests=("tests/unit/storage/datadir/test_rejoin.py",),
    ),
    Mutant(
        "a node starts from a directory with an unfinished rejoin or restore",
        0,
        (Change("storage/datadir/layout.py", "        _refuse_unfinished(path)\n", ""),),
        tests=("tests/unit/storage/datadir/test_rejoin.py",),
    ),
    Mutant(
        "the core is not given the membership of an installed snapshot",
        0,
        (
            Change(
                DRIVER,
                "on_state_installed(event.through, self.position.applier.membership)",
                "on_state_installed(event.through)",
            ),
        ),
    ),
    Mutant(
        "catch-up requests from non-members are ignored",
        0,
        (
            Change(
                MEMBERS, "                    return self._guest(sender, now_s)\n", "                    return None\n"
            ),
        ),
    ),
    Mutant(
        "a candidate or leader does not continue after a membership change",
        0,
        (Change(MEMBERS, "            self._ended = self._ended or role\n", ""),),
    ),
    Mutant(
        "a non-voter keeps requesting slots while too many await their fsync",
        0,
        (Change("paxos/catch_up/requester.py", " or not self._has_capacity():", ":"),),
    ),
    Mutant(
        "a node that missed a membership change refuses connections from the new members",
        0,
        (Change("node/interface/address_book.py", " or version > self._membership.version)", ")"),),
        tests=("tests/unit/node/interface/test_address_book.py",),
    ),
    Mutant(
        "a status reply lists new members before their addresses are known",
        0,
        (
            Change(
                "node/driver/client_dispatcher.py",
                "self._status_requests.append((link, message))",
                "clients.attempt(link, self._send_report, link, message, {})",
            ),
        ),
        tests=("tests/unit/node/driver/test_driver.py",),
    ),
    Mutant(
        "a joining node whose change was reported lost does not check whether it was added",
        0,
        (Change("operations/joining/join.py", "if members.incarnations.get(name) != incarnation:", "if True:"),),
        tests=("tests/unit/node/test_members.py",),
    ),
    Mutant(
        "a delayed batch causes a busy loop while the proposal window is full",
        0,
        (
            Change(
                ROLES,
                " and held_until_s < deadline_s and self._proposer.can_propose():",
                " and held_until_s < deadline_s:",
            ),
        ),
    ),
    Mutant(
        "a witness compacts slots that a full voter still needs",
        0,
        (
            Change(
                RETENTION,
                "    held = held_by_full_voters(local_state, peers)\n    if not",
                "    held = held_by_full_voters(local_state, peers)\n"
                "    held = local_state.chosen_through if local_state.is_witness else held\n"
                "    if not",
            ),
        ),
    ),
    Mutant(
        "a full voter compacts slots that both a witness and another full voter lack",
        0,
        (
            Change(
                RETENTION,
                "        held = max(held, _held(local_state, peers, local_state.witnesses))\n",
                "        held = local_state.chosen_through\n",
            ),
        ),
    ),
    Mutant(
        "a witness becomes a voter before it has caught up to the leader's barrier",
        0,
        (Change(PREFLIGHT, "        if early:\n", "        if False:\n"),),
        tests=("tests/unit/paxos/reconfiguration/test_witnesses.py",),
    ),
    Mutant(
        "a witness skips to a compaction point that the full voters have not reached",
        0,
        (Change(RETENTION, "    return floor if is_held else BEFORE_LOG\n", "    return floor\n"),),
        tests=("tests/unit/paxos/reconfiguration/test_witnesses.py",),
    ),
    Mutant(
        "a witness leads",
        0,
        (Change(STANDING, "return self.is_voting and not self.is_witness", "return self.is_voting"),),
    ),
    Mutant(
        "a removed node exits before every full voter has adopted the change",
        0,
        (
            Change(
                MEMBERS,
                "        return not local_state.witnesses or held_by_full_voters",
                "        return True or held_by_full_voters",
            ),
        ),
        tests=("tests/unit/paxos/reconfiguration/test_witnesses.py",),
    ),
    Mutant(
        "a witness is added although its log lacks slots that a full voter needs",
        0,
        (Change(PREFLIGHT, "            if late:\n", "            if False:\n"),),
        tests=("tests/unit/paxos/reconfiguration/test_witnesses.py",),
    ),
    Mutant(
        "a removed witness compacts slots that the cluster still needs",
        0,
        (Change(RETENTION, "    if local_state.node not in local_state.membership.members:\n", "    if False:\n"),),
        tests=("tests/unit/paxos/reconfiguration/test_witnesses.py",),
    ),
    Mutant(
        "a membership change may set a voter's incarnation",
        0,
        (Change("paxos/reconfiguration/preflight.py", "if member.incarnation != known and (", "if False and ("),),
    ),
)
