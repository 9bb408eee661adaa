"""An exhaustive model of safe deploys (docs/internals/safe-deploys.md).

The model trusts Paxos, so the log is one shared list. The result of a command is the letter of the code that ran it, so
any difference of code shows, and a node's history doubles as its digest. Nodes join, apply, flush, install snapshots,
and restart with any code after a clean stop, a kill or a power loss, in any order. They learn certificates late, and a
proposed certificate is chosen late or never.

The model allows more than the product does, so it covers every policy of the leader: any single trusted node may
propose a certificate, and the guard and the code in force may change at any time. Quorums, ties and witnesses therefore
need no steps of their own. A member that is absent or removed is one that takes no more steps.

It checks that all revealed results, all certificates and all flushed states lie on one history. A run ends unchecked at
the documented limits: a certificate that raises the alert, and a power loss that erases the hold on unflushed slots.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple


class Rule(enum.Enum):
    """The conditions that safety needs. Each can be left out."""

    PROPOSER_EXTENDS = "V2: a node supports only a digest that extends the previous certificate"
    LOG_EXTENDS = "V2: a certificate is void unless the one that it extends is still the newest"
    GUARD = "V3: a result in a guarded slot waits for a certificate"
    IN_ORDER = "V3: a result waits until all earlier results are verified"
    FOREIGN_WAITS = "V4: a result of other code than is in force waits for a certificate"
    TRUSTED_SUPPORTS = "V4: a certificate needs a node that ran no unguarded slot with other code"
    FLUSH_VERIFIED = "V5: only verified state is flushed"
    REFUTED_IS_SILENT = "V6: a state that contradicts a certificate reveals nothing"
    ASKS_EVERY_MEMBER = "V8: a certificate without a trusted node needs the report of every member"
    REPRODUCES = "V8: such a certificate agrees with every reported result"
    RECORDS_FIRST = "V10: a node records a result before it reveals it"
    LOST_RECORD_IS_UNKNOWN = "V10: after a power loss, a node does not claim to know what it revealed"
    REPORT_HOLDS = "V11: after its report, a node reveals no new uncertified result of those slots"
    HOLD_SURVIVES = "V11: the hold survives the process"
    JOINER_HOLDS = "V11: a new member reveals no uncertified result from before it joined"


class Instance(NamedTuple):
    """The size of a search, and the rule that it leaves out.

    Without ``has_records``, a certificate always needs a trusted node, and the search is far smaller.
    """

    nodes: int
    commands: int
    without: Rule | None = None
    has_records: bool = True

    def __str__(self) -> str:
        rules = "all rules" if self.without is None else f"without {self.without.value}"
        rules = rules if self.has_records else f"{rules} but V8, V10 and V11"
        return f"safe deploys, {self.nodes} nodes, {self.commands} commands, {rules}"


_RECORD_RULES = tuple(rule for rule in Rule if rule.value.startswith(("V8", "V10", "V11")))
SMALL = (Instance(2, 2, has_records=False), Instance(2, 1), Instance(1, 2))
LARGE = (Instance(3, 2, has_records=False), Instance(2, 3, has_records=False))
FAULTY = tuple(Instance(2, 1, rule) if rule in _RECORD_RULES else Instance(2, 2, rule, False) for rule in Rule)
CODES = "AB"


class Command(NamedTuple):
    """A logged command. ``code`` is in force for it, or empty if it is guarded; ``certified`` commands precede it."""

    code: str
    certified: int


class Record(NamedTuple):
    """The history that a node has revealed, and two counts of commands.

    The node may have revealed the first ``unknown`` commands without a trace. It reveals no new result of the first
    ``held`` commands without a certificate.
    """

    revealed: str = ""
    unknown: int = 0
    held: int = 0


class Node(NamedTuple):
    """A node's code, its results in memory and on disk, and how many commands it knows to be certified.

    ``reported`` is the leader's copy of ``record``, which can be out of date.
    """

    code: str
    applied: str = ""
    flushed: str = ""
    certified: int = 0
    record: Record = Record()
    reported: Record = Record()


class World(NamedTuple):
    """One state of the model. ``fixed`` is the longest history that was revealed, certified or flushed."""

    nodes: tuple[Node, ...]
    log: tuple[Command, ...] = ()
    certificate: str = ""
    proposed: tuple[str, str] | None = None
    fixed: str = ""


class Contradiction(NamedTuple):
    """A step that made a result final although it contradicts an earlier one."""

    earlier: str
    later: str


class Verdict(NamedTuple):
    """The number of states searched, and the shortest counterexample; empty if there is none."""

    states: int
    counterexample: list[str]


Step = tuple[str, World | Contradiction]


class Model:
    """The steps that the rules allow."""

    def __init__(self, instance: Instance) -> None:
        self._nodes, self._commands, self._has_records = instance.nodes, instance.commands, instance.has_records
        self._rules = frozenset(Rule) - {instance.without}

    def steps(self, world: World) -> Iterator[Step]:
        if len(world.log) < self._commands:
            for code in ("", *CODES):
                command = Command(code, len(world.certificate))
                yield f"log a command for {code or 'any code, guarded'}", world._replace(log=(*world.log, command))
        if world.proposed is not None:
            base, history = world.proposed
            is_void = base != world.certificate and Rule.LOG_EXTENDS in self._rules
            if not is_void and len(history) > len(world.certificate):
                yield f"certify {history}", _fix(world._replace(certificate=history, proposed=None), history)
        if len(world.nodes) < self._nodes:
            record = Record(held=len(world.log) if Rule.JOINER_HOLDS in self._rules else 0)
            for code in CODES:
                nodes = tuple(sorted((*world.nodes, Node(code, record=record))))
                yield f"join with {code}", world._replace(nodes=nodes)
        for node in dict.fromkeys(world.nodes):
            yield from self._restarts(world, node)
            yield from self._node_steps(world, node)
            if self._has_records:
                yield from self._steps_without_trust(world, node)

    def _restarts(self, world: World, node: Node) -> Iterator[Step]:
        """Yield the ways in which a node can start again with any code. A clean stop is a flush followed by a kill."""
        record = node.record
        records = {"kill": record if Rule.HOLD_SURVIVES in self._rules else record._replace(held=0)}
        if self._has_records and record.held <= len(node.flushed):
            unknown = len(world.log) if Rule.LOST_RECORD_IS_UNKNOWN in self._rules else 0
            records["power loss"] = Record(node.flushed, unknown)
        for end, kept in records.items():
            for code in CODES:
                after = Node(code, node.flushed, node.flushed, 0, kept, node.reported)
                yield f"{end}, restart with {code}", _put(world, node, after)

    def _steps_without_trust(self, world: World, node: Node) -> Iterator[Step]:
        """Yield the node's reports to the leader, and the certificates that it proposes although it is not trusted."""
        base = world.certificate
        for count in range(len(base) + 1, len(world.log) + 1):
            reported = node.record._replace(held=max(node.record.held, count))
            record = reported if Rule.REPORT_HOLDS in self._rules else node.record
            yield f"report {record.revealed!r}", _put(world, node, node._replace(record=record, reported=reported))
            history = node.applied[:count]
            if len(history) == count and history.startswith(base) and self._is_unrevealed(world, history):
                yield f"propose {history} untrusted", world._replace(proposed=(base, history))

    def _is_unrevealed(self, world: World, history: str) -> bool:
        """Return whether the reports show that no member has revealed, or will reveal, anything against ``history``."""
        reports = [node.reported for node in world.nodes if node.reported.held >= len(history)]
        if len(reports) < len(world.nodes) and Rule.ASKS_EVERY_MEMBER in self._rules:
            return False
        if not all(history.startswith(one.revealed) for one in reports) and Rule.REPRODUCES in self._rules:
            return False
        return all(one.unknown <= len(world.certificate) for one in reports)

    def _recording(self, node: Node, history: str) -> Node:
        """Return ``node`` after it has recorded that ``history`` is about to leave it."""
        if not self._has_records or Rule.RECORDS_FIRST not in self._rules or len(history) < len(node.record.revealed):
            return node
        return node._replace(record=node.record._replace(revealed=history))

    def _node_steps(self, world: World, node: Node) -> Iterator[Step]:
        for other in world.nodes:
            if len(other.flushed) >= len(node.applied):
                after = node._replace(applied=other.flushed, flushed=other.flushed, certified=0)
                yield f"install {other.flushed}", _put(world, node, self._recording(after, other.flushed))
        known = world.certificate[: node.certified]
        if not node.applied.startswith(known) and Rule.REFUTED_IS_SILENT in self._rules:
            return
        if len(node.applied) < len(world.log):
            certified = max(node.certified, world.log[len(node.applied)].certified)
            after = node._replace(applied=node.applied + node.code, certified=certified)
            yield f"apply with {node.code}", _put(world, node, after)
        if node.certified < len(world.certificate) <= len(node.applied):
            yield "learn the certificate", _put(world, node, node._replace(certified=len(world.certificate)))
        for count in range(len(node.flushed) + 1, len(node.applied) + 1):
            history = node.applied[:count]
            is_verified, after = self._is_verified(world, node, count), self._recording(node, history)
            if is_verified:
                yield f"reveal {history}", _fix(_put(world, node, after), history)
            if is_verified or Rule.FLUSH_VERIFIED not in self._rules:
                yield f"flush {history}", _fix(_put(world, node, after._replace(flushed=history)), history)
        for count in range(len(world.certificate) + 1, len(node.applied) + 1):
            if self._may_support(world, node, count):
                history = node.applied[:count]
                yield f"propose {history}", world._replace(proposed=(world.certificate, history))
                yield f"propose and certify {history}", _fix(world._replace(certificate=history), history)

    def _is_verified(self, world: World, node: Node, count: int) -> bool:
        first = _settled(node)
        if first < count and first < node.record.held:
            return False
        if Rule.IN_ORDER not in self._rules:
            first = max(first, count - 1)
        return all(self._needs_no_certificate(world.log[index], node.applied[index]) for index in range(first, count))

    def _needs_no_certificate(self, command: Command, result: str) -> bool:
        if not command.code:
            return Rule.GUARD not in self._rules
        return command.code == result or Rule.FOREIGN_WAITS not in self._rules

    def _may_support(self, world: World, node: Node, count: int) -> bool:
        extends = node.applied.startswith(world.certificate) or Rule.PROPOSER_EXTENDS not in self._rules
        uncertified = range(_settled(node), count)
        is_trusted = all(world.log[index].code in ("", node.applied[index]) for index in uncertified)
        return extends and (is_trusted or Rule.TRUSTED_SUPPORTS not in self._rules)


def _settled(node: Node) -> int:
    """Return how many of the node's results are flushed, certified, or equal to those that it revealed before."""
    revealed = node.record.revealed
    return max(len(node.flushed), node.certified, len(revealed) if node.applied.startswith(revealed) else 0)


def _put(world: World, old: Node, new: Node) -> World:
    """Replace one node. The nodes are kept sorted, because their names do not matter."""
    nodes = list(world.nodes)
    nodes[nodes.index(old)] = new
    return world._replace(nodes=tuple(sorted(nodes)))


def _fix(world: World, history: str) -> World | Contradiction:
    """Make ``history`` final."""
    if world.fixed.startswith(history):
        return world
    return world._replace(fixed=history) if history.startswith(world.fixed) else Contradiction(world.fixed, history)


def search(instance: Instance) -> Verdict:
    """Visit every reachable state, breadth first, and stop at the first contradiction."""
    model, start = Model(instance), World((Node(CODES[0]),) * (1 if instance.has_records else instance.nodes))
    reached_by: dict[World, tuple[World, str] | None] = {start: None}
    waiting = deque([start])
    while waiting:
        world = waiting.popleft()
        for label, after in model.steps(world):
            if isinstance(after, Contradiction):
                path = [f"{label}, although {after.earlier} was final"]
                while (previous := reached_by[world]) is not None:
                    world, label_before = previous
                    path.append(label_before)
                return Verdict(len(reached_by), path[::-1])
            if after not in reached_by:
                reached_by[after] = (world, label)
                waiting.append(after)
    return Verdict(len(reached_by), [])
