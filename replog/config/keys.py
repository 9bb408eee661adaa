"""List the settings: the tables of the configuration file, their keys and their environment variables."""

from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any, Final

import attrs

from replog.apply.sessions.session_table import SessionOptions
from replog.net.tls.credentials import TlsOptions
from replog.node.bootstrap_options import BootstrapOptions
from replog.node.settings import AdminOptions, NodeOptions, ReplicaConfig, TransportOptions
from replog.paxos.options import PaxosOptions
from replog.storage.log.space import LogLimits

ENVIRONMENT_PREFIX: Final = "REPLOG_"

TABLES: Final[Mapping[str, type]] = {
    "paxos": PaxosOptions,
    "sessions": SessionOptions,
    "log": LogLimits,
    "transport": TransportOptions,
    "tls": TlsOptions,
    "node": NodeOptions,
    "admin": AdminOptions,
    "bootstrap": BootstrapOptions,
}
"""The options class for each table of the configuration file."""


def settings() -> Iterator[tuple[str, Any]]:
    """Yield the key and type of every setting, in documentation order. Keys in a table have the form ``table.key``."""
    for field in attrs.fields(attrs.resolve_types(ReplicaConfig)):
        if field.name not in TABLES:
            yield field.name, field.type
    for table, kind in TABLES.items():
        for field in attrs.fields(attrs.resolve_types(kind)):
            yield f"{table}.{field.name}", field.type


def environment_variables() -> dict[str, str]:
    """Map each environment variable to its key, such as ``REPLOG_PAXOS_WINDOW_SLOTS`` to ``paxos.window_slots``."""
    return {variable_of(key): key for key, _ in settings()}


def variable_of(key: str) -> str:
    return ENVIRONMENT_PREFIX + key.upper().replace(".", "_")


def setting_values(config: ReplicaConfig) -> dict[str, Any]:
    """Return the value of every setting in ``config`` by key, in documentation order."""
    return {key: attrgetter(key)(config) for key, _ in settings()}
