"""An exhaustive model of verified replies (docs/internals/verified-replies.md).

The model trusts Paxos, so the log is one shared list. The result of a command is the letter of the code that ran it, so
any difference of code shows, and a node's history doubles as its digest. Nodes apply, flush, restart with any code and
install snapshots in any order. They learn certificates late, and a proposed certificate is chosen late or never.

The model allows more than the product does, so it covers every policy of the leader: any single trusted node may
propose a certificate, and the guard and the code in force may change at any time. Quorums, ties, witnesses and
membership changes therefore need no steps of their own. It leaves out the certificate for unverifiable slots (V8),
which is the documented limit of the promise.

It checks that all revealed results, all certificates and all flushed states lie on one history.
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


class Instance(NamedTuple):
    """The size of a search, and the rule that it leaves out."""

    nodes: int
    commands: int
    without: Rule | None = None

    def __str__(self) -> str:
        rules = "all rules" if self.without is None else f"without {self.without.value}"
        return f"verified replies, {self.nodes} nodes, {self.commands} commands, {rules}"


SMALL = Instance(2, 2)
LARGE = (Instance(3, 2), Instance(2, 3))
FAULTY = tuple(Instance(2, 2, rule) for rule in Rule)
CODES = "AB"


class Command(NamedTuple):
    """A logged command. ``code`` is in force for it, or empty if it is guarded; ``certified`` commands precede it."""

    code: str
    certified: int


class Node(NamedTuple):
    """A node's code, its results in memory and on disk, and how many commands it knows to be certified."""

    code: str
    applied: str = ""
    flushed: str = ""
    certified: int = 0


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
        self._commands = instance.commands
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
        for node in dict.fromkeys(world.nodes):
            yield from self._node_steps(world, node)

    def _node_steps(self, world: World, node: Node) -> Iterator[Step]:
        for code in CODES:
            yield f"restart with {code}", _put(world, node, Node(code, node.flushed, node.flushed))
        for other in world.nodes:
            if len(other.flushed) >= len(node.applied):
                yield f"install {other.flushed}", _put(world, node, Node(node.code, other.flushed, other.flushed))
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
            is_verified = self._is_verified(world, node, count)
            if is_verified:
                yield f"reveal {history}", _fix(world, history)
            if is_verified or Rule.FLUSH_VERIFIED not in self._rules:
                yield f"flush {history}", _fix(_put(world, node, node._replace(flushed=history)), history)
        for count in range(len(world.certificate) + 1, len(node.applied) + 1):
            if self._may_support(world, node, count):
                history = node.applied[:count]
                yield f"propose {history}", world._replace(proposed=(world.certificate, history))
                yield f"propose and certify {history}", _fix(world._replace(certificate=history), history)

    def _is_verified(self, world: World, node: Node, count: int) -> bool:
        first = max(len(node.flushed), node.certified)
        if Rule.IN_ORDER not in self._rules:
            first = max(first, count - 1)
        return all(self._needs_no_certificate(world.log[index], node.applied[index]) for index in range(first, count))

    def _needs_no_certificate(self, command: Command, result: str) -> bool:
        if not command.code:
            return Rule.GUARD not in self._rules
        return command.code == result or Rule.FOREIGN_WAITS not in self._rules

    def _may_support(self, world: World, node: Node, count: int) -> bool:
        extends = node.applied.startswith(world.certificate) or Rule.PROPOSER_EXTENDS not in self._rules
        uncertified = range(max(len(node.flushed), node.certified), count)
        is_trusted = all(world.log[index].code in ("", node.applied[index]) for index in uncertified)
        return extends and (is_trusted or Rule.TRUSTED_SUPPORTS not in self._rules)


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
    model, start = Model(instance), World((Node(CODES[0]),) * instance.nodes)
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
