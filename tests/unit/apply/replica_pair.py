"""Appliers that take turns to lead: one runs each batch ahead of the log, and the others store its delta."""

import msgspec

from replog.apply.ahead.run_ahead import RunAhead
from replog.apply.applier import Applier
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.execution.busy_marker import BusyMarker
from replog.apply.execution.time_slice import never
from replog.apply.limits import OFFSET_BITS
from replog.apply.outcomes import Replies
from replog.apply.submission_format import Commands, FoundCluster, OpenSession
from replog.paxos.ballot import BALLOT_ZERO
from replog.paxos.values import Batch, encode_value
from replog.service.calls.method_lookup import method_of
from replog.state_machine import StateMachine
from replog.storage.state.memory_store import MemoryStateStore

KEY = b"k" * 16
SESSION = 1 << OFFSET_BITS


def request(method, *arguments) -> bytes:
    return method_of(method).encode_call(arguments, {})


class Replicas:
    """One applier for each machine, with one open session. The first one reports to ``busy_marker``."""

    def __init__(self, *machines: StateMachine, busy_marker: BusyMarker | None = None) -> None:
        self.busy_marker = busy_marker or BusyMarker()
        self.stores = [MemoryStateStore() for _ in machines]
        self.appliers = [
            Applier(machine, store, busy_marker=self.busy_marker if machine is machines[0] else None)
            for machine, store in zip(machines, self.stores, strict=True)
        ]
        self.time_ms = 1
        self.values: list[bytes] = []
        """What the leaders have proposed."""
        self.aheads = {}
        self._sequence = 0
        entries = FoundCluster(NEWEST_CLUSTER_VERSION, 1), OpenSession(KEY)
        for applier in self.appliers:
            applier.apply(applier.next_slot, encode_value(Batch(1, list(map(msgspec.msgpack.encode, entries)))))

    def run(self, *entries: msgspec.Struct, leader: int = 0, is_chosen: bool = True) -> list[Replies]:
        """Run a batch on one applier, and return its replies to the session."""
        applier = self.appliers[leader]
        first = applier.next_slot
        ahead = self.aheads.get(leader) or RunAhead(applier, BALLOT_ZERO)
        self.aheads = {leader: ahead}
        ahead.begin(Batch(self.time_ms, list(map(msgspec.msgpack.encode, entries))))
        values = ahead.run(never).values
        self.values += values
        outcomes = ahead.unchosen[-1].outcomes
        if is_chosen:
            ahead.choose_oldest()
            for follower in (one for one in self.appliers if one is not applier):
                for slot, value in enumerate(values, first):
                    follower.apply(slot, value)
        return [message for key, message, _ in outcomes if key == KEY]

    def commands(self, *payloads: bytes, kind: type[Commands] = Commands) -> Commands:
        first, self._sequence = self._sequence + 1, self._sequence + len(payloads)
        return kind(SESSION, first, first, list(payloads), KEY)

    def submit(self, payload: bytes, **options) -> bytes | str:
        """Run a command, and return its reply, or its error as a string."""
        (replies,) = self.run(self.commands(payload), **options)
        return replies.replies[0].decode() if replies.failed else replies.replies[0]

    def call(self, method, *arguments, **options):
        """Run a method of a service, and return its plain result, or its error as a string."""
        reply = self.submit(request(method, *arguments), **options)
        return reply if isinstance(reply, str) else msgspec.msgpack.decode(reply)[1]

    def ask(self, number: int, method, *arguments, **options):
        return msgspec.msgpack.decode(self.appliers[number].query(request(method, *arguments), **options))[1]
