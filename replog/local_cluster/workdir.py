"""The folder of a local cluster: whose directories are in it, and whether it may be written to.

Whoever starts a cluster again gets the nodes that it had, at the addresses that its log knows, whatever it was begun
with: one that joined is there, one that was removed is not.

Never: write anything.
"""

from __future__ import annotations

import json
import os
import stat
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from replog.errors import ConfigError
from replog.paxos.ballot import NodeId, node_name
from replog.ports import free_ports, held, is_free
from replog.storage.datadir.layout import IDENTITY_FILE, LOCK_FILE, REJOIN_FILE, read_identity
from replog.wire.addresses import split_address

CLUSTER_ID_FILE = "cluster-id"
_LOG_LINES_SHOWN = 12


def members_in(folder: Path, replicas: int, base_port: int | None) -> dict[NodeId, str]:
    """The nodes that run from ``folder``, with their addresses; so many founders if none ever did.

    Whoever joined has a directory and a configuration, and whoever was removed has none. Once the members have changed,
    the log says where each of them is, so they keep their addresses.

    Parameters
    ----------
    base_port: the first founder's; None: where they were, or whatever is free.
    """
    before = _addresses_before(folder)
    if is_changed(folder):
        return before
    founders = _founders(folder) or tuple(NodeId(number) for number in range(1, replicas + 1))
    are_free = all(is_free(split_address(address)[1]) for address in before.values())
    is_as_founded = before.keys() == set(founders)  # or founding was interrupted, and is finished now
    return before if is_as_founded and base_port is None and are_free else _addresses(founders, base_port)


def is_changed(folder: Path) -> bool:
    """Whether one of the nodes that run from ``folder`` has joined, or one was removed, since they were founded."""
    founders, before = _founders(folder), _addresses_before(folder)
    gone = [node for node in founders if node not in before and (folder / f"{node_name(node)}.log").exists()]
    return bool(gone) or not before.keys() <= set(founders)


def _formatted(folder: Path) -> list[NodeId]:
    names = [path.parent.name for path in folder.glob(f"n*/{IDENTITY_FILE}")]
    return sorted(NodeId(int(name[1:])) for name in names if name[1:].isdecimal())


def cluster_in(folder: Path) -> bytes:
    """The id of the cluster that runs from ``folder``, as its nodes have it; empty if none ever did."""
    identities = (read_identity(folder / node_name(node)) for node in _formatted(folder))
    return next((identity.cluster for identity in identities if identity), b"")


def is_its_own(folder: Path, node: NodeId) -> bool:
    """Whether the directory that has the name of ``node`` is that one's, or gone: `replog rejoin` gives it to another
    node, with the state that it has."""
    directory = folder / node_name(node)
    if not (directory / IDENTITY_FILE).exists():
        return True
    identity = read_identity(directory)
    return identity is not None and identity.node == node and not (directory / REJOIN_FILE).exists()


def _founders(folder: Path) -> tuple[NodeId, ...]:
    """As a founder's directory says; () if none is left that can say it."""
    for node in _formatted(folder):
        identity = read_identity(folder / node_name(node))
        if identity is not None and identity.membership.version == 1 and identity.membership.is_voter(node):
            return identity.membership.voters
    return ()


def _addresses_before(folder: Path) -> dict[NodeId, str]:
    """Where each was when it ran last, by its configuration; without those that never did."""
    members = {node: _settings_before(folder, node).get("members", {}) for node in _formatted(folder)}
    return {node: str(known[node_name(node)]) for node, known in members.items() if known.get(node_name(node))}


def machine_in(folder: Path) -> str:
    """What the nodes that run from ``folder`` run, by their configurations; empty if none ever did."""
    named = (_settings_before(folder, node).get("state_machine", "") for node in _formatted(folder))
    return str(next(filter(None, named), ""))


def check_machine(folder: Path, name: str) -> None:
    """Another one takes the state and the log for something else, and says nothing. Raises ``ConfigError``."""
    before = machine_in(folder)
    if before and before != name:
        raise ConfigError(
            f"the cluster in {folder} runs {before}, and {name} can't go on with its data: choose another folder for "
            f"it. If it is the same one under another name, give that to state_machine in {folder}/n*.toml."
        )


def _settings_before(folder: Path, node: NodeId) -> dict[str, Any]:
    """With which it ran last; none if it never did."""
    try:
        return tomllib.loads((folder / f"{node_name(node)}.toml").read_text("utf-8"))
    except (OSError, ValueError):
        return {}


def _addresses(nodes: Sequence[NodeId], base_port: int | None) -> dict[NodeId, str]:
    ports = free_ports(len(nodes)) if base_port is None else [base_port + node - 1 for node in nodes]
    return {node: f"127.0.0.1:{port}" for node, port in zip(nodes, ports, strict=True)}


def hold_address(address: str, *, is_kept: bool = False) -> ExitStack:
    """See ``ports.held``. Raises ``ConfigError``: better now than in the logs of three processes.

    ``is_kept``: the node has this address whatever the base port.
    """
    port = split_address(address)[1]
    try:
        return held(port)
    except OSError as error:
        kept = "end the program that uses it: since members have joined or left, all nodes keep their addresses"
        otherwise = kept if is_kept else "choose another base port"
        raise ConfigError(
            f"port {port} can't be used ({error.strerror}): is a cluster running already? "
            f"`replog status --endpoints {address}` shows it; otherwise {otherwise}."
        ) from None


def check_folder(folder: Path, replicas: int) -> None:
    """Nothing is written through a link that somebody else may have put there. Raises ``ConfigError``."""
    try:
        str(folder.resolve()).encode()
    except UnicodeEncodeError:
        raise ConfigError(
            f"{folder}: a configuration file is UTF-8 and can't hold this name; choose another folder."
        ) from None
    there = folder.stat()
    if there.st_uid != os.geteuid() or there.st_mode & stat.S_IWOTH:
        raise ConfigError(f"{folder} is another user's, or others may write there; choose a folder of your own.")
    nodes = [node_name(NodeId(number)) for number in range(1, replicas + 1)]
    names = [LOCK_FILE, CLUSTER_ID_FILE, *nodes, *(f"{node}{end}" for node in nodes for end in (".toml", ".log"))]
    links = [name for name in names if (folder / name).is_symlink()]
    if links:
        raise ConfigError(f"{folder / links[0]} is a link, which is not followed; remove it, or choose another folder.")


def last_words(folder: Path, names: Iterable[str]) -> str:
    """The end of every node's log, for whoever has to find out why."""
    said = []
    for name in names:
        path = folder / f"{name}.log"
        lines = path.read_text(errors="replace").splitlines()[-_LOG_LINES_SHOWN:] if path.exists() else []
        said.append("\n".join([f"--- {name} said last:", *lines]) if lines else f"--- {name} said nothing")
    return "\n".join(said)


def toml(values: Mapping[str, object]) -> str:
    """A configuration file. Plain values first, then one table a mapping."""
    lines = [_toml_line(key, value) for key, value in values.items() if not isinstance(value, Mapping)]
    for key, table in values.items():
        if isinstance(table, Mapping):
            lines += ["", f"[{_toml_value(str(key))}]", *(_toml_line(name, value) for name, value in table.items())]
    return "\n".join([*lines, ""])


def _toml_line(key: object, value: object) -> str:
    """Raises ``TypeError`` at a value that there is not in TOML."""
    try:
        if value is None:
            raise ValueError("there is no null")
        return f"{_toml_value(str(key))} = {_toml_value(value)}"
    except (TypeError, ValueError):
        raise TypeError(f"settings: {key!s:.100} = {value!r:.100} can't stand in a configuration file") from None


def _toml_value(value: object) -> str:
    """As JSON writes it, but for characters beyond 16 bits, which TOML does not take in halves."""
    text = json.dumps(value, ensure_ascii=False, allow_nan=False).replace("\x7f", "\\u007f")
    text.encode()
    return text
