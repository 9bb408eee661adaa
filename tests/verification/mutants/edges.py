"""Mutants that the simulator need not find, each with the tests that must catch it.

They concern connections, DNS, connection and memory limits, apply lag, the log sink, input validation and output.
"""

import attrs

from .mutation import Change, Mutant


@attrs.frozen
class Target:
    """A source file to mutate, and the test files that must catch its mutants."""

    path: str
    tests: tuple[str, ...]


GRAPH = Target(
    "client/admin/quorum_analysis.py",
    ("tests/unit/client/admin/test_quorum_analysis.py", "tests/unit/client/admin/test_cluster_report.py"),
)
NAMES = Target("net/resolver.py", ("tests/unit/net/test_resolver.py",))
DIALLING = Target("net/dial.py", ("tests/unit/net/test_dial.py",))
PLACES = Target("node/transport/connection_limits.py", ("tests/unit/node/transport/test_connection_limits.py",))
ACCESS = Target("node/interface/authorization.py", ("tests/unit/node/interface/test_authorization.py",))
PRINCIPAL = Target("wire/principal.py", ("tests/unit/node/interface/test_authorization.py",))
SESSIONS = Target("apply/submission_format.py", ("tests/unit/node/interface/test_authorization.py",))
TURNS = Target("node/clients/fair_queue.py", ("tests/unit/node/clients/test_quotas.py",))
SHARES = Target("node/clients/quotas.py", ("tests/unit/node/clients/test_quotas.py",))
INTAKE = Target("node/clients/submission_queue.py", ("tests/unit/node/clients/test_quotas.py",))
BUDGET = Target("net/memory_budget.py", ("tests/unit/net/test_memory_budget.py",))
SINK = Target("cli/kit/log_sink.py", ("tests/unit/cli_kit/test_log_sink.py",))
DOOR = Target("client/arguments.py", ("tests/unit/client/test_close_and_misuse.py",))
KINDS = Target("paxos/option_validation.py", ("tests/unit/paxos/test_option_validation.py",))
PATIENCE = Target("client/core/keepalive.py", ("tests/unit/client/core/test_connection_state.py",))
KEPT = Target("apply/sessions/session_table.py", ("tests/unit/apply/test_sessions.py",))
PRINTING = Target("cli/kit/printing.py", ("tests/unit/cli_kit/test_printing.py",))
SHOWN = Target("cli/kit/console.py", ("tests/unit/cli_kit/test_printing.py",))
HOSTS = Target("cli/node/config_check.py", ("tests/unit/cli/node/test_config_check.py",))
SUBMITTED = Target("wire/client_messages.py", ("tests/unit/wire/test_submissions.py",))
NOTES = Target("node/transport/connection_failure_log.py", ("tests/unit/node/transport/test_link_log.py",))
ADMISSION = Target("node/handshake_decision.py", ("tests/unit/node/test_cluster_identity.py",))
FOLLOWED = Target("client/log_subscription.py", ("tests/unit/client/test_follow.py",))
IDENTITY = Target(
    "node/disk_guards/wiped_disk_detector.py", ("tests/unit/node/disk_guards/test_wiped_disk_detector.py",)
)
FOUNDER = Target("node/disk_guards/wiped_disk_detector.py", ("tests/unit/sim/test_sole_founder.py",))
FENCES = Target("node/driver/fences.py", ("tests/unit/node/driver/test_fences.py", "tests/unit/sim/test_restores.py"))
SURVEY = Target("client/admin/status_poll.py", ("tests/unit/cli/test_reformatted_majority.py",))
JOINING = Target("operations/joining/join.py", ("tests/unit/node/test_cluster_identity.py",))
RANKING = Target("paxos/leader/election.py", ("tests/unit/paxos/leader/test_apply_lag.py",))
ROUNDS = Target("node/clients/submission_queue.py", ("tests/unit/node/clients/test_submission_rounds.py",))
SAMPLER = Target("node/monitoring/sampler.py", ("tests/unit/node/monitoring/test_readiness.py",))


def _mutant(place: Target, name: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change(place.path, old, new),), tests=place.tests)


MUTANTS = (
    _mutant(IDENTITY, "a reformatted node votes after a restart", "        if is_permanent:", "        if False:"),
    _mutant(IDENTITY, "a paused founder counts as unreachable", "if event.is_listening:", "if False:"),
    _mutant(
        IDENTITY,
        "a leftover node of another cluster makes a node abstain",
        " and self._is_about_this_history(event, inquiry, now_s)",
        "",
    ),
    _mutant(SURVEY, "reformatted nodes outvote the node with the data", " if status.chosen_through]", "]"),
    _mutant(GRAPH, "quorum analysis ignores broken links", "{node: why for node, why in reasons.items() if why}", "{}"),
    _mutant(
        GRAPH,
        "quorum analysis counts voters that the leader cannot reach",
        "len(voters) >= self.quorum for voters in reached",
        "len(neighbours) - len(lost) >= self.quorum for voters in reached",
    ),
    _mutant(
        GRAPH,
        "quorum analysis lets a failed node lead",
        " for hub in hubs if hub not in lost)",
        " for hub in hubs)",
    ),
    _mutant(
        GRAPH,
        "quorum analysis tests one failure fewer than it reports",
        "combinations(neighbours, count + 1)",
        "combinations(neighbours, max(0, count))",
    ),
    _mutant(
        NAMES,
        "concurrent dials do not share a DNS lookup",
        "            if is_new:",
        "            if True:",
    ),
    _mutant(
        NAMES, "a failed DNS lookup clears the cached addresses", "            if found:\n", "            if True:\n"
    ),
    _mutant(
        NAMES,
        "a dial waits for a slow DNS lookup although the name is cached",
        "with suppress(UnknownHost), anyio.move_on_after(FRESH_S):",
        "with suppress(UnknownHost):",
    ),
    _mutant(
        NAMES, "the address that answered is not tried first", "known.insert(place, address)", "known.append(address)"
    ),
    _mutant(
        DIALLING,
        "an address is preferred after a TCP connect, before its handshake succeeds",
        "    NAMES.put_last(host, address)\n    return sock, took_s",
        "    NAMES.put_first(host, sock)\n    return sock, took_s",
    ),
    _mutant(
        PLACES,
        "the client connection limit ignores the file descriptor limit",
        "clients=max(1, min(clients_wanted, left - guests)),",
        "clients=clients_wanted,",
    ),
    _mutant(
        PLACES,
        "the newest connection is closed at the limit instead of the oldest",
        "    self._visitors.close_one()",
        "    self._visitors.close_one(is_newest=True)",
    ),
    _mutant(
        PLACES,
        "one-shot connections get no extra slot when the client slots are full",
        "            if is_visitor:\n",
        "            if False:\n",
    ),
    _mutant(
        PLACES,
        "a new client evicts a connection of a client that is within its fair share",
        "above=self._clients.count(owner) + 1)",
        "above=0)",
    ),
    _mutant(
        ACCESS,
        "a client's request is allowed without the required role",
        "        return role in self.roles or role is Role.ANYBODY\n",
        "        return role is not None\n",
    ),
    _mutant(
        ACCESS, "a client's certificate gets the peer role", "() if principal.kind else (Role.PEER,)", "(Role.PEER,)"
    ),
    _mutant(
        PRINCIPAL, "a node's certificate is accepted for any node id", " and principal.name == node_name(node)", ""
    ),
    _mutant(SESSIONS, "a session's key does not depend on the client's identity", "if name:", "if False:"),
    _mutant(
        SUBMITTED,
        "a client may change the cluster's session settings",
        "if isinstance(submission, SessionSettings):",
        "if isinstance(submission, SessionSettings) and submission.key != session_key(message.secret, name):",
    ),
    _mutant(
        TURNS,
        "a newly active tenant goes to the front of the fair queue",
        "= _TenantQueue()",
        "= _TenantQueue(); self._queues.move_to_end(tenant, last=False)",
    ),
    _mutant(
        TURNS, "the fair queue does not charge a tenant for its items", "                queue.credit -= cost\n", ""
    ),
    _mutant(
        SHARES,
        "one tenant may use the whole memory quota",
        "held > self.bytes_max - self.bytes",
        "held > self.bytes_max",
    ),
    _mutant(
        SHARES,
        "a tenant's rate limit is read from a shared token bucket",
        "self._full_at_s.pop(tenant, now_s)",
        'self._full_at_s.pop("", now_s)',
    ),
    _mutant(
        INTAKE,
        "all queued submissions are passed to the core at once",
        "break\n                self._left -= cost",
        "break",
    ),
    _mutant(
        PLACES, "a closed client connection still counts towards the limit", "        self._clients.discard(link)\n", ""
    ),
    _mutant(
        BUDGET,
        "the memory budget counts a connection's buffered bytes again on each update",
        "held_bytes - share.held_bytes\n        share",
        "held_bytes\n        share",
    ),
    _mutant(
        BUDGET,
        "the memory budget closes the connection with the smallest buffer",
        "self._close(max(self._shares",
        "self._close(min(self._shares",
    ),
    _mutant(
        BUDGET,
        "a connection that transfers bytes is closed as stalled",
        "if moved_bytes == share.moved_bytes:",
        "if True:",
    ),
    _mutant(SINK, "the log sink buffers without a limit", "self._waiting_bytes + len(data) > self._bytes_max", "False"),
    _mutant(SINK, "the log sink does not count lost lines", "        losses[LOST] += count\n", ""),
    _mutant(
        SINK,
        "the log sink retries a failed write without a pause",
        "                if error:\n",
        "                if False:\n",
    ),
    _mutant(
        SINK,
        "a broken pipe crashes the log sink's writer",
        "            except OSError as error:\n                with self._changed:",
        "            except BlockingIOError as error:\n                with self._changed:",
    ),
    _mutant(
        DOOR,
        "a str is accepted as a payload",
        "if not isinstance(payload, bytes):",
        "if not isinstance(payload, bytes | str):",
    ),
    _mutant(DOOR, "NaN is accepted as a timeout", "    if not timeout >= 0.0:\n", "    if timeout < 0.0:\n"),
    _mutant(
        FOLLOWED,
        "a log subscription continues on a log with a different genesis",
        'if self.genesis not in ("", reported):\n',
        "if not reported:\n",
    ),
    _mutant(DOOR, "a bool is accepted as a slot", "int) or isinstance(value, bool):", "int):"),
    _mutant(
        KINDS,
        "a bool is accepted as a numeric option",
        "if not isinstance(value, accepted) or (isinstance(value, bool) and not accepts_bool):",
        "if not isinstance(value, accepted):",
    ),
    _mutant(
        PATIENCE,
        "the ping timeout does not grow for a slow node",
        "        if address in self._timed_out:\n",
        "        if False:\n",
    ),
    _mutant(
        PATIENCE,
        "an increased ping timeout never returns to normal",
        "return self._factor if now_s < self._raised_until_s else 1",
        "return self._factor",
    ),
    _mutant(
        PATIENCE,
        "the ping timeout grows without a limit",
        "min(SLOWER_TIMES * self.times(now_s), SLOWEST_TIMES)",
        "SLOWER_TIMES * self.times(now_s)",
    ),
    _mutant(
        KEPT,
        "the reply cache evicts the least recently used session instead of the largest",
        "(-each.kept_bytes, each.last_slot,",
        "(each.last_slot,",
    ),
    _mutant(
        KEPT,
        "acknowledged replies still count towards the reply cache's limit",
        "session.kept_bytes - session.counted_bytes\n",
        "max(0, session.kept_bytes - session.counted_bytes)\n",
    ),
    _mutant(
        KEPT,
        "a restarted replica does not count its stored replies towards the cache's limit",
        "        for session in sessions:\n            self._count(session)\n",
        "        for session in sessions:\n",
    ),
    _mutant(
        PRINTING,
        "an OSError while printing a note fails the command",
        "    except OSError, MemoryError:",
        "    except MemoryError:",
    ),
    _mutant(
        PRINTING,
        "a command that took effect fails if its result cannot be printed",
        "        if error.filename != STDOUT:\n",
        "        if True:\n",
    ),
    _mutant(PRINTING, "an out-of-range terminal size from the environment is accepted", "and int(text) in SIZES", ""),
    _mutant(SHOWN, "bidirectional control characters are printed unescaped", "\\u2028-\\u202e", "\\u2028-\\u2029"),
    _mutant(
        HOSTS,
        "a hanging DNS lookup blocks the configuration check",
        "trio.move_on_after(LOOK_UP_S)",
        "trio.move_on_after(60.0)",
    ),
    _mutant(
        HOSTS,
        "the configuration check does not report an unknown host",
        "problems[address] = str(error)",
        "del problems[address]",
    ),
    _mutant(
        ADMISSION,
        "a node without a genesis accepts peers of two clusters with the same name",
        "        if not self.own.lineage.genesis:\n",
        "        if False:\n",
    ),
    _mutant(
        JOINING,
        "a joining node does not store its cluster's genesis",
        "                note_genesis(directory, bytes.fromhex(status.genesis))\n",
        "                pass\n",
    ),
    _mutant(
        RANKING, "a laggard does not wait for a current voter", "self._rank(best).readiness > own.readiness", "False"
    ),
    _mutant(RANKING, "a laggard stalls for an unfit voter's progress", " > own and self.is_able(node)", " > own"),
    _mutant(SAMPLER, "a laggard is ready before it has been current", "not self._replica.is_lagging", "True"),
    _mutant(ROUNDS, "a candidate admits unlimited rounds", "or not replica.submissions_waiting", "or True"),
    _mutant(
        FOUNDER, "a wiped sole founder votes at once", "if self._is_sole_founder and self._is_new_founder:", "if False:"
    ),
    _mutant(
        FOUNDER,
        "a sole founder waits at every start",
        "if self._is_sole_founder and self._is_new_founder:",
        "if self._is_sole_founder:",
    ),
    _mutant(FENCES, "two restores repeat their fences", "restored.resumed_ms * 1000 + slot", "slot"),
    _mutant(
        FENCES,
        "a restored fence depends on the backup's age",
        "restored.resumed_ms * 1000 + slot",
        "restored.id_floor + slot - restored.position",
    ),
    _mutant(
        FENCES, "a restored fence depends on the clocks alone", "* 1000 + slot", "* 1000 + slot - restored.position"
    ),
    _mutant(
        FENCES,
        "a restored leader needs a client for its fence",
        "return restored is not None and not",
        "return False and not",
    ),
)
