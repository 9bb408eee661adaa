"""Mutants outside the core, each with the tests that must catch it.

They concern connections, DNS, connection and memory limits, the log sink, input validation and output.
"""

from __future__ import annotations

import attrs

from .planting import Change, Mutant


@attrs.frozen
class Place:
    """Where mistakes are planted, and who is to notice."""

    path: str
    tests: tuple[str, ...]


GRAPH = Place(
    "client/admin/quorum_analysis.py",
    ("tests/unit/client/admin/test_quorum_analysis.py", "tests/unit/client/admin/test_cluster_report.py"),
)
NAMES = Place("net/resolver.py", ("tests/unit/net/test_resolver.py",))
DIALLING = Place("net/dial.py", ("tests/unit/net/test_dial.py",))
PLACES = Place("node/transport/connection_limits.py", ("tests/unit/node/transport/test_connection_limits.py",))
ACCESS = Place("node/interface/authorization.py", ("tests/unit/node/interface/test_authorization.py",))
PRINCIPAL = Place("wire/principal.py", ("tests/unit/node/interface/test_authorization.py",))
SESSIONS = Place("apply/submission_format.py", ("tests/unit/node/interface/test_authorization.py",))
TURNS = Place("node/clients/fair_queue.py", ("tests/unit/node/clients/test_quotas.py",))
SHARES = Place("node/clients/quotas.py", ("tests/unit/node/clients/test_quotas.py",))
INTAKE = Place("node/clients/submission_queue.py", ("tests/unit/node/clients/test_quotas.py",))
BUDGET = Place("net/memory_budget.py", ("tests/unit/net/test_memory_budget.py",))
SINK = Place("cli_kit/log_sink.py", ("tests/unit/cli_kit/test_log_sink.py",))
DOOR = Place("client/arguments.py", ("tests/unit/client/test_close_and_misuse.py",))
KINDS = Place("paxos/option_validation.py", ("tests/unit/paxos/test_option_validation.py",))
PATIENCE = Place("client/core/keepalive.py", ("tests/unit/client/core/test_connection_state.py",))
KEPT = Place("apply/sessions.py", ("tests/unit/apply/test_sessions.py",))
PRINTING = Place("cli_kit/printing.py", ("tests/unit/cli_kit/test_printing.py",))
SHOWN = Place("cli_kit/console.py", ("tests/unit/cli_kit/test_printing.py",))
HOSTS = Place("cli/node/config_check.py", ("tests/unit/cli/node/test_config_check.py",))
SUBMITTED = Place("wire/client_messages.py", ("tests/unit/wire/test_submissions.py",))
NOTES = Place("node/transport/connection_failure_log.py", ("tests/unit/node/transport/test_link_log.py",))
ADMISSION = Place("node/runtime/handshake.py", ("tests/unit/node/test_cluster_identity.py",))
FOLLOWED = Place("client/log_subscription.py", ("tests/unit/client/test_follow.py",))
IDENTITY = Place("node/driver/wiped_disk_detection.py", ("tests/unit/node/driver/test_identity_check.py",))
SURVEY = Place("client/admin/status_poll.py", ("tests/unit/cli/test_reformatted_majority.py",))
JOINING = Place("joining/join.py", ("tests/unit/node/test_cluster_identity.py",))


def _planted(place: Place, name: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change(place.path, old, new),), tests=place.tests)


MUTANTS = (
    _planted(IDENTITY, "a reformatted node votes after a restart", "        if is_permanent:", "        if False:"),
    _planted(IDENTITY, "a paused founder counts as unreachable", "if event.is_listening else", "if False else"),
    _planted(
        IDENTITY, "a leftover of another cluster stops a node", " and self._is_about_this_history(event, now_s)", ""
    ),
    _planted(SURVEY, "reformatted nodes outvote the node with the data", " if status.chosen_through]", "]"),
    _planted(GRAPH, "a link that one end hears is a link", "{node: why for node, why in reasons.items() if why}", "{}"),
    _planted(
        GRAPH,
        "a leader counts voters that it does not hear",
        "len(neighbours[hub] - lost) >=",
        "len(neighbours) - len(lost) >=",
    ),
    _planted(
        GRAPH,
        "what has failed may lead",
        " for hub in hubs if hub not in lost)",
        " for hub in hubs)",
    ),
    _planted(
        GRAPH,
        "one failure fewer is looked at",
        "combinations(neighbours, count + 1)",
        "combinations(neighbours, max(0, count))",
    ),
    _planted(
        NAMES, "each dial begins a lookup of its own", "            if lookup is None:\n", "            if True:\n"
    ),
    _planted(
        NAMES, "a failed lookup forgets what the name stood for", "            if found:\n", "            if True:\n"
    ),
    _planted(
        NAMES,
        "a name that is known waits for the resolver",
        "with suppress(UnknownHost), anyio.move_on_after(FRESH_S):",
        "with suppress(UnknownHost):",
    ),
    _planted(
        NAMES, "the address that answered is not tried first", "known.insert(place, address)", "known.append(address)"
    ),
    _planted(
        DIALLING,
        "whoever takes a connection counts as found",
        "    NAMES.put_last(host, address)\n    return sock, took_s",
        "    NAMES.put_first(host, sock)\n    return sock, took_s",
    ),
    _planted(
        PLACES,
        "clients take the guests' places",
        "clients=max(1, min(clients_wanted, left - guests)),",
        "clients=clients_wanted,",
    ),
    _planted(
        PLACES,
        "the newest guest goes for the oldest",
        "        oldest = next(iter(links))\n",
        "        oldest = next(reversed(links))\n",
    ),
    _planted(
        PLACES,
        "nobody but clients is let in when all places are taken",
        "            if is_visitor:\n",
        "            if False:\n",
    ),
    _planted(
        PLACES,
        "one who has as many as anybody gives a place up",
        "above=self._clients.count(owner) + 1)",
        "above=0)",
    ),
    _planted(
        ACCESS,
        "a client may do what it has no role for",
        "        return role in self.roles or role is Role.ANYBODY\n",
        "        return role is not None\n",
    ),
    _planted(
        ACCESS, "a client's certificate makes it a node", "() if principal.kind else (Role.PEER,)", "(Role.PEER,)"
    ),
    _planted(PRINCIPAL, "a node's certificate is good for every node", " and principal.name == node_name(node)", ""),
    _planted(SESSIONS, "a session is of whoever has its secret, whatever his name", "if name:", "if False:"),
    _planted(
        SUBMITTED,
        "a client says what holds for all sessions",
        "if isinstance(submission, SessionSettings):",
        "if isinstance(submission, SessionSettings) and submission.key != session_key(message.secret, name):",
    ),
    _planted(TURNS, "who comes waits behind everybody", "move_to_end(tenant, last=False)", "move_to_end(tenant)"),
    _planted(TURNS, "nobody owes anything", "                queue.credit -= cost\n", ""),
    _planted(SHARES, "one may keep all there is", "held > self.bytes_max - self.bytes", "held > self.bytes_max"),
    _planted(
        SHARES, "a tenant's rate is everybody's", "self._full_at_s.pop(tenant, now_s)", 'self._full_at_s.pop("", now_s)'
    ),
    _planted(
        INTAKE,
        "the core is given all there is at once",
        "self._left -= cost\n                self._submit",
        "self._submit",
    ),
    _planted(PLACES, "a client that left keeps its place", "        self._clients.discard(link)\n", ""),
    _planted(
        BUDGET,
        "what was kept before is counted again",
        "held_bytes - share.held_bytes\n        share",
        "held_bytes\n        share",
    ),
    _planted(BUDGET, "the smallest goes", "self._close(max(self._shares", "self._close(min(self._shares"),
    _planted(
        BUDGET, "a link that moves is closed for standing still", "if moved_bytes == share.moved_bytes:", "if True:"
    ),
    _planted(
        SINK, "what finds no room waits all the same", "self._waiting_bytes + len(data) > self._bytes_max", "False"
    ),
    _planted(SINK, "lost lines are not counted", "        losses[LOST] += count\n", ""),
    _planted(
        SINK,
        "an error is tried again at once",
        "                if error and not self._is_ending:\n",
        "                if False:\n",
    ),
    _planted(
        SINK,
        "a reader that has gone ends the writer with an error",
        "            except OSError as error:\n                with self._changed:",
        "            except BlockingIOError as error:\n                with self._changed:",
    ),
    _planted(
        DOOR, "text is a command", "if not isinstance(payload, bytes):", "if not isinstance(payload, bytes | str):"
    ),
    _planted(DOOR, "nan is a time", "    if not timeout >= 0.0:\n", "    if timeout < 0.0:\n"),
    _planted(
        FOLLOWED,
        "a log that began otherwise is read on",
        'if self.genesis not in ("", reported):\n',
        "if not reported:\n",
    ),
    _planted(DOOR, "a truth is a slot", " or isinstance(value, bool):", ":"),
    _planted(
        KINDS,
        "a truth is a number",
        "if not isinstance(value, types) or (isinstance(value, bool) and bool not in types):",
        "if not isinstance(value, types):",
    ),
    _planted(
        PATIENCE, "a slow node is left again and again", "        if address in self._left:\n", "        if False:\n"
    ),
    _planted(
        PATIENCE, "patience is for ever", "return self._times if now_s < self._until_s else 1", "return self._times"
    ),
    _planted(
        PATIENCE,
        "patience has no end",
        "min(SLOWER_TIMES * self.times(now_s), SLOWEST_TIMES)",
        "SLOWER_TIMES * self.times(now_s)",
    ),
    _planted(
        KEPT, "the least recent goes, whatever it keeps", "(-each.kept_bytes, each.last_slot,", "(each.last_slot,"
    ),
    _planted(
        KEPT,
        "what is acknowledged counts for ever",
        "session.kept_bytes - session.counted_bytes\n",
        "max(0, session.kept_bytes - session.counted_bytes)\n",
    ),
    _planted(
        KEPT,
        "a replica that starts has kept nothing",
        "        for session in sessions:\n            self._count(session)\n",
        "",
    ),
    _planted(PRINTING, "a note may end a command", "    except (OSError, MemoryError):", "    except MemoryError:"),
    _planted(
        PRINTING,
        "what was done is undone where it can't be told",
        "        if error.filename != STDOUT:\n",
        "        if True:\n",
    ),
    _planted(PRINTING, "columns are believed", "and int(text) in SIZES", ""),
    _planted(SHOWN, "the direction of writing is turned", "\\u2028-\\u202e", "\\u2028-\\u2029"),
    _planted(
        HOSTS, "a resolver that hangs holds the command up", "trio.move_on_after(LOOK_UP_S)", "trio.move_on_after(60.0)"
    ),
    _planted(HOSTS, "an unknown host is no problem", "problems[address] = str(error)", "del problems[address]"),
    _planted(
        ADMISSION,
        "who does not know its cluster hears two of one name",
        "        if not self._lineage.genesis:\n",
        "        if False:\n",
    ),
    _planted(
        JOINING,
        "a newcomer is not told how its cluster began",
        "                note_genesis(directory, bytes.fromhex(status.genesis))\n",
        "                pass\n",
    ),
)
