"""The state of a cluster that has been founded before its first slot, for tests that count slots."""

import msgspec

from replog.apply.deploys.logged_code import LOGGED_CODE_KEY, LoggedCode
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION, VERSIONS_KEY, Versions
from replog.apply.machine_hooks import hooks_of
from replog.apply.metadata import Meta, write_meta
from replog.paxos.ballot import BEFORE_LOG
from replog.state_machine import StateMachine
from replog.storage.state.interface import GENESIS_KEY
from replog.storage.state.memory_store import MemoryStateStore


def found(store: MemoryStateStore, machine: StateMachine) -> None:
    """Give an empty store the newest cluster version and the logged code, as a cluster's first two batches would."""
    store.put_record(VERSIONS_KEY, msgspec.msgpack.encode(Versions(NEWEST_CLUSTER_VERSION)))
    store.put_record(LOGGED_CODE_KEY, msgspec.msgpack.encode(LoggedCode(None, hooks_of(machine).deterministic)))
    store.put_record(GENESIS_KEY, b"the first batch.")
    write_meta(store, Meta(log_time_ms=1, apply_version=NEWEST_CLUSTER_VERSION))
    store.begin_flush(BEFORE_LOG)
    store.flush()
    store.end_flush()
