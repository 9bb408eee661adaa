"""The registry of systems that ``--peers`` can select.

Peers use their defaults, with these exceptions. NATS keeps the newest message per subject and allows direct gets, and
RabbitMQ's queue is capped at the number of keys. PySyncObj sends a batch every millisecond instead of every 0.1 s, and
retries a connection after 0.1 s instead of 5 s. It gets a new cluster for each slice because it slows down as its log
grows. ZooKeeper and RabbitMQ get three seconds of load after each start to warm up their JIT compilers. RabbitMQ's
client uses publisher confirms and coalesces its socket writes.
"""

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
