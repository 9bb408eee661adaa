"""The registry of systems that ``--peers`` can select."""

from collections.abc import Sequence

import attrs

from bench.errors import BenchError
from bench.replog_system import Replog, ReplogDirect, ReplogTls
from bench.systems import System

from .etcd import Etcd, Etcd35, EtcdPython
from .nats import Nats, NatsAlways
from .pysyncobj import PySyncObj
from .rabbitmq import RabbitMQ
from .zookeeper import ZooKeeper

PEERS: dict[str, type[System]] = {
    kind.name: kind
    for kind in (ReplogDirect, ReplogTls, Etcd, Etcd35, EtcdPython, ZooKeeper, NatsAlways, Nats, RabbitMQ, PySyncObj)
}
ALL_PEERS = tuple(PEERS)
NO_PEERS = "none"


@attrs.frozen
class SelectedSystems:
    """The systems selected for a comparison.

    Attributes:
        present: The installed systems, with replog first.
        missing: The reason why each remaining system cannot be measured, by name.
    """

    present: list[System]
    missing: dict[str, str]


def select_systems(peers: Sequence[str]) -> SelectedSystems:
    """Select replog and the named systems that are installed. Raise ``BenchError`` for an unknown name."""
    unknown = [name for name in peers if name not in PEERS and name != NO_PEERS]
    if unknown:
        raise BenchError(f"{', '.join(unknown)}: no such peer; choose from {', '.join(PEERS)} (or {NO_PEERS}).")
    systems = [PEERS[name]() for name in peers if name != NO_PEERS]
    missing = {system.name: reason for system in systems if (reason := system.missing())}
    return SelectedSystems([Replog(), *(system for system in systems if system.name not in missing)], missing)
