"""Mutants of the defences against a copy of a node (P9), each with the tests that must catch it."""

from .edges import Target
from .mutation import Change, Mutant

_NODES = "tests/unit/node/disk_guards/test_copies.py"
_OWN_ADDRESS = "tests/unit/node/test_copy_check.py"
_SIMULATED = "tests/unit/sim/test_copied_node.py"

DECISION = Target("node/disk_guards/copy_decision.py", ("tests/unit/node/disk_guards/test_copy_decision.py",))
GUARD = Target("node/disk_guards/copy_guard.py", ("tests/unit/node/disk_guards/test_copy_guard.py",))
TRANSPORT = Target("node/transport/transport.py", (_NODES,))
GREETING = Target("node/transport/transport.py", ("tests/unit/node/transport/test_changes_during_a_handshake.py",))
RUNNER = Target("embedding/runner.py", (_NODES,))
REJOIN = Target("storage/datadir/rejoin.py", (_NODES,))
CHECK = Target("embedding/copy_check.py", (_OWN_ADDRESS,))
LAYOUT = Target("storage/datadir/layout.py", (_OWN_ADDRESS,))
HANDSHAKE = Target("node/runtime/handshake.py", (_NODES,))
POSITION = Target("paxos/shared/peers.py", ("tests/unit/paxos/shared/test_peers.py",))
UPDATES = Target(
    "operations/bootstrap/own_membership_updates.py", ("tests/unit/bootstrap/test_own_membership_updates.py",)
)
WELCOME = Target("node/runtime/handshake.py", (_SIMULATED,))
ANNOUNCEMENT = Target("node/runtime/incoming_message_handler.py", (_SIMULATED,))
NOTICES = Target("node/driver/driver.py", (_SIMULATED,))
CODEC = Target("wire/codec.py", (_SIMULATED,))


def _mutant(target: Target, name: str, old: str, new: str) -> Mutant:
    return Mutant(name, 0, (Change(target.path, old, new),), tests=target.tests)


MUTANTS = (
    _mutant(DECISION, "a copy is accepted although its original answers", "if occupant.process == caller:", "if True:"),
    _mutant(DECISION, "a copy displaces a connected member", "if connected not in (None, caller):", "if False:"),
    _mutant(
        DECISION, "a refused copy takes over during a restart", "if earlier is Admission.REFUSE_COPY:", "if False:"
    ),
    _mutant(DECISION, "a member that has moved counts as a known copy", "if earlier is Admission.ACCEPT or", "if"),
    _mutant(DECISION, "one answer at its address stops a running node", "if occupant == previous:", "if True:"),
    _mutant(
        DECISION, "an outdated process stops a node that has moved", "    if occupant.is_abstaining:", "    if False:"
    ),
    _mutant(GUARD, "a refused copy is not remembered", "history.earlier = admission", "pass"),
    _mutant(GUARD, "a refused copy is logged at every call", "history.is_logged = True", "pass"),
    _mutant(
        GUARD,
        "a copy is looked for only at the logged address",
        "nursery.start_soon(ask_at, address)",
        "nursery.start_soon(ask_at, addresses[0])",
    ),
    _mutant(
        TRANSPORT, "the newest connection of a member wins", "if await self._refuse_if_copy(link, hello):", "if False:"
    ),
    _mutant(
        GUARD,
        "a member without room for a client seems down",
        "if welcome is None:",
        "if not welcome or welcome.refusal:",
    ),
    _mutant(
        GREETING,
        "a change during the check for a copy is not announced",
        "link.write(encode_frame(Kind.WELCOME, current))",
        "pass",
    ),
    _mutant(
        GREETING,
        "a caller is judged only before the check for a copy",
        "refusal = self._refusal_of_hello(link, hello)  #",
        "pass  #",
    ),
    _mutant(HANDSHAKE, "a node that abstains does not say so", "self._driver.peer_handler.distrusts_disk,", "False,"),
    _mutant(RUNNER, "a copy never asks at its own address", "nursery.start_soon(stop_if_copy, node)", "pass"),
    _mutant(RUNNER, "a copy at another address serves clients", "await refuse_if_original_runs(node)", "pass"),
    _mutant(CHECK, "a copy can stop a node that has met itself", "if finding is AddressFinding.ITSELF:", "if False:"),
    _mutant(
        CHECK,
        "a copy waits for minutes for its second answer",
        "        if finding is AddressFinding.ANOTHER:",
        "        if False:",
    ),
    _mutant(LAYOUT, "a marked copy starts again", "        refuse_marked_copy(path)\n", ""),
    _mutant(
        REJOIN, "a copy stays marked after a rejoin", "(self.path / COPY_MARK_FILE).unlink(missing_ok=True)", "pass"
    ),
    _mutant(
        POSITION, "an abstaining copy makes its original look rolled back", "if not reply.is_abstaining:", "if True:"
    ),
    _mutant(POSITION, "a second rollback goes unnoticed after a deploy", " or self.held_through", ""),
    _mutant(
        UPDATES, "an abstaining copy moves its original's address", " or node.driver.peer_handler.distrusts_disk", ""
    ),
    _mutant(
        WELCOME, "a copy names its peers to a client", "if self._address_book.may_be_copy and not node:", "if False:"
    ),
    _mutant(
        CODEC, "a copy's client learns the original's address", "node != self.node for node, _", "True for node, _"
    ),
    _mutant(NOTICES, "a copy announces a change of members", "if not address_book.may_be_copy:", "if True:"),
    _mutant(ANNOUNCEMENT, "an early client never learns the members", "            self._announce_members()\n", ""),
)
