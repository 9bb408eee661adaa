"""A state machine whose results differ in every run, and a leader that runs it without Paxos."""

import random

import msgspec

from replog.apply.ahead.run_ahead import RunAhead
from replog.apply.applier import Applier
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.execution.time_slice import never
from replog.apply.outcomes import Replies
from replog.apply.submission_format import Commands, FoundCluster, OpenSession
from replog.paxos.ballot import Ballot, NodeId
from replog.paxos.values import Batch, encode_value
from replog.state_machine import StateMachine
from replog.storage.state.memory_store import MemoryStateStore

from .harness import KEY

FOUNDING = encode_value(Batch(1, [msgspec.msgpack.encode(FoundCluster(NEWEST_CLUSTER_VERSION, 1))]))


class Lottery(StateMachine):
    """Stores and returns random bytes. A command is ``VERB KEY NUMBER``, and a query is a key."""

    def __init__(self, seed=None):
        self._draw = random.Random(seed)

    def apply(self, state, command):
        verb, key, number = command.payload.split()
        value = self._draw.randbytes(int(number))
        if verb == b"delete":
            state.delete(key)
        elif verb == b"later":
            state.schedule(key, command.time_ms + int(number), b"draw timer/%s 8" % key)
        elif verb == b"cancel":
            state.cancel(key)
        else:
            state.put(key, value)
        if verb == b"fail":
            raise ValueError(value.hex())
        return value

    def query(self, view, request):
        return view.get(request, b"")


class Idle(Lottery):
    """A follower's machine, which must never run a command."""

    def apply(self, state, command):
        raise SystemExit("a follower has run a command")


class Node:
    """An applier that can lead and follow. ``log`` is the list of chosen values, which the nodes of a test share."""

    def __init__(self, machine, log, number=1, part_bytes=2**20):
        self.machine, self.log, self.part_bytes = machine, log, part_bytes
        self.ballot = Ballot(number, NodeId(number))
        self.store = MemoryStateStore()
        self.time_ms = 1
        self.restart()

    def restart(self):
        """Lose what is not flushed, and apply the log."""
        self.store.crash()
        self.applier = Applier(self.machine, self.store, process="test")
        self.applier.part_bytes = self.part_bytes
        self.ahead = None
        self.follow()

    def follow(self):
        """Apply the log. A batch that has run here is stored from memory."""
        while (ahead := self.ahead) and ahead.unchosen and ahead.awaited_slot <= len(self.log):
            if not ahead.is_awaited(self.log[ahead.awaited_slot - 1]):
                self.ahead = None
                break
            ahead.on_chosen()
        while not (self.ahead and self.ahead.unchosen) and (slot := self.applier.next_slot) <= len(self.log):
            self.ahead = None
            self.applier.apply(slot, self.log[slot - 1])

    def flush(self):
        assert self.applier.begin_flush()
        self.applier.flush()
        self.applier.end_flush()

    def begin(self, *submissions):
        if self.ahead is None:
            self.ahead = RunAhead(self.applier, self.ballot)
        self.ahead.begin(Batch(self.time_ms, [msgspec.msgpack.encode(one) for one in submissions]))

    def finish(self):
        """Run the batch to its end, and return its proposal and its messages for clients."""
        return self.ahead.run(never), [message for _, message, _ in self.ahead.unchosen[-1].outcomes]

    def run_ahead(self, *submissions):
        """Run a batch, and return its values and its messages for clients."""
        self.begin(*submissions)
        proposal, messages = self.finish()
        return proposal.values, messages

    def commit(self, *submissions):
        """Run a batch, have it chosen, and return its messages for clients."""
        values, messages = self.run_ahead(*submissions)
        self.log += values
        self.follow()
        return messages

    def contents(self):
        """Flush, and return all that is stored."""
        self.flush()
        return list(self.store.scan(b"", None)), list(self.store.scan_records(b""))


class Session:
    """Numbers the commands of one client."""

    def __init__(self, leader, key=KEY):
        (opened,) = leader.commit(OpenSession(key))
        self.number, self.key, self.sequence = opened.session, key, 1

    def commands(self, *payloads, acknowledged_below=1):
        self.sequence += len(payloads)
        return Commands(self.number, self.sequence - len(payloads), acknowledged_below, list(payloads), self.key)


def replies_in(messages):
    """Return the replies to clients. A timer's reply has no session."""
    to_clients = [message for message in messages if isinstance(message, Replies) and message.session]
    return [reply for message in to_clients for reply in message.replies]
