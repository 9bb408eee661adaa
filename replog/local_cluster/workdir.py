"""Read a local cluster's directory: which nodes it holds, and whether it is safe to write to.

A restarted cluster gets the nodes that it had last, including those that joined and excluding those that were removed,
at the addresses that its log records.
"""

import json
import os
import re
import stat
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Any

from replog.errors import ConfigError
from replog.paxos.ballot import NodeId, node_name
from replog.ports import free_ports, held, is_free
from replog.storage.datadir.layout import IDENTITY_FILE, LOCK_FILE, REJOIN_FILE, DirectoryLock, read_identity
from replog.support.file_status import children, exists, is_symlink
from replog.support.text_file_decoding import TextError, read_text
from replog.wire.addresses import split_address

CLUSTER_ID_FILE = "cluster-id"
_LOG_LINES_SHOWN = 12


def members_in(folder: Path, replicas: int, base_port: int | None) -> dict[NodeId, str]:
    """Return the nodes in ``folder`` with their addresses, or ``replicas`` new founders if it holds no cluster.

    A node that joined has a directory and a configuration file; a removed node has neither. After a membership change
    the log records the addresses, so the nodes keep them.

    Args:
        folder: The cluster's directory.
        replicas: The number of founders of a new cluster.
        base_port: The first founder's port. None keeps the previous ports if they are free, or picks free ones.
    """
    before = _addresses_before(folder)
    if is_changed(folder):
        return before
    founders = _founders(folder)
    if not founders:
        founders = tuple(NodeId(number) for number in range(1, replicas + 1))
    are_free = all(is_free(split_address(address)[1]) for address in before.values())
    is_as_founded = before.keys() == set(founders)  # false if formatting was interrupted; it is finished now
    return before if is_as_founded and base_port is None and are_free else _addresses(founders, base_port)


def is_changed(folder: Path) -> bool:
    """Return whether a node has joined or left the cluster in ``folder`` since it was created."""
    founders = _founders(folder)
    before = _addresses_before(folder)
    gone = [node for node in founders if node not in before and exists(folder / f"{node_name(node)}.log")]
    return bool(gone) or not before.keys() <= set(founders)


def _formatted(folder: Path) -> list[NodeId]:
    """Return the nodes whose data directories in ``folder`` are formatted, in order."""
    nodes = []
    for path in children(folder):
        if re.fullmatch(r"n\d+", path.name) and exists(path / IDENTITY_FILE):
            nodes.append(NodeId(int(path.name.removeprefix("n"))))
    return sorted(nodes)


def cluster_in(folder: Path) -> bytes:
    """Return the id of the cluster in ``folder``, or b"" if it holds none."""
    for node in _formatted(folder):
        if identity := read_identity(folder / node_name(node)):
            return identity.cluster
    return b""


def is_its_own(folder: Path, node: NodeId) -> bool:
    """Return whether the data directory named after ``node`` is absent or still belongs to that node.

    It does not after ``replog rejoin``, which gives the directory a new node id.
    """
    directory = folder / node_name(node)
    if not exists(directory / IDENTITY_FILE):
        return True
    identity = read_identity(directory)
    return identity is not None and identity.node == node and not exists(directory / REJOIN_FILE)


def _founders(folder: Path) -> tuple[NodeId, ...]:
    """Return the founders as recorded in a founder's directory, or () if no such directory remains."""
    for node in _formatted(folder):
        identity = read_identity(folder / node_name(node))
        if identity is not None and identity.membership.version == 1 and identity.membership.is_voter(node):
            return identity.membership.voters
    return ()


def _addresses_before(folder: Path) -> dict[NodeId, str]:
    """Return each node's previous address from its configuration file, omitting nodes that have none."""
    addresses = {}
    for node in _formatted(folder):
        members = _settings_before(folder, node).get("members", {})
        if address := members.get(node_name(node)):
            addresses[node] = str(address)
    return addresses


def machine_in(folder: Path) -> str:
    """Return the state machine named in the nodes' configuration files, or "" if there are none."""
    named = (_settings_before(folder, node).get("state_machine", "") for node in _formatted(folder))
    return str(next(filter(None, named), ""))


def check_machine(folder: Path, name: str) -> None:
    """Raise ``ConfigError`` if the cluster ran another state machine, whose data ``name`` would silently misread."""
    before = machine_in(folder)
    if before and before != name:
        raise ConfigError(
            f"the cluster in {folder} runs the state machine {before}, so {name} cannot use its data; choose another "
            f"directory. If you only renamed the class, change state_machine in {folder}/n*.toml."
        )


def _settings_before(folder: Path, node: NodeId) -> dict[str, Any]:
    """Return the settings that a node last ran with, or {} if it never ran."""
    try:
        return tomllib.loads(read_text(folder / f"{node_name(node)}.toml"))
    except FileNotFoundError, ValueError, TextError:
        return {}


def _addresses(nodes: Sequence[NodeId], base_port: int | None) -> dict[NodeId, str]:
    if base_port is not None:
        return {node: f"127.0.0.1:{base_port + node - 1}" for node in nodes}
    ports = free_ports(len(nodes))
    return {node: f"127.0.0.1:{port}" for node, port in zip(nodes, ports, strict=True)}


def hold_address(address: str, *, is_kept: bool = False) -> ExitStack:
    """Reserve the TCP port of ``address``, so that a port conflict raises ``ConfigError`` before any node starts.

    ``is_kept`` means that the node must keep this address whatever the base port is. It only changes the error's
    advice.
    """
    port = split_address(address)[1]
    try:
        return held(port)
    except OSError as error:
        kept = "stop the program that uses it: after a membership change, all nodes keep their addresses"
        otherwise = kept if is_kept else "choose another base port"
        raise ConfigError(
            f"port {port} can't be used ({error.strerror}): is a cluster running already? "
            f"`replog status --endpoints {address}` shows it; otherwise {otherwise}."
        ) from None


def check_folder(folder: Path, replicas: int) -> None:
    """Raise ``ConfigError`` if ``folder`` is unsafe to write to, for example through another user's symbolic link."""
    try:
        str(folder.resolve()).encode()
    except UnicodeEncodeError:
        raise ConfigError(
            f"the path {folder} is not valid UTF-8, which configuration files require; choose another directory."
        ) from None
    there = folder.stat()
    if there.st_uid != os.geteuid() or there.st_mode & stat.S_IWOTH:
        raise ConfigError(f"{folder} belongs to another user or is world-writable; choose a directory of your own.")
    nodes = [node_name(NodeId(number)) for number in range(1, replicas + 1)]
    node_files = [*(node, f"{node}.toml", f"{node}.log") for node in nodes]
    for name in (LOCK_FILE, CLUSTER_ID_FILE, *node_files):
        if is_symlink(folder / name):
            raise ConfigError(f"{folder / name} is a symbolic link; remove it, or choose another directory.")


def set_aside(folder: Path) -> Path:
    """Move the files of the stopped cluster in ``folder`` to a new subdirectory, and return that. Other files stay."""
    lock = DirectoryLock(folder)
    try:
        candidates = (folder / f"previous-{number}" for number in count(1))
        target = next(path for path in candidates if not exists(path, follow_symlinks=False))
        target.mkdir()
        for path in list(folder.iterdir()):
            if path.name == CLUSTER_ID_FILE or re.fullmatch(r"n\d+(\.toml|\.log)?", path.name):
                path.rename(target / path.name)
        return target
    finally:
        lock.release()


def log_tails(folder: Path, names: Iterable[str]) -> str:
    """Return the last log lines of the named nodes, for an error message."""
    tails = []
    for name in names:
        path = folder / f"{name}.log"
        lines = path.read_text(errors="replace").splitlines()[-_LOG_LINES_SHOWN:] if exists(path) else []
        tails.append("\n".join([f"--- last log lines of {name}:", *lines]) if lines else f"--- {name} logged nothing")
    return "\n".join(tails)


def toml(values: Mapping[str, object]) -> str:
    """Format settings as TOML: plain values first, then one table for each mapping."""
    lines = [_toml_line(key, value) for key, value in values.items() if not isinstance(value, Mapping)]
    for key, table in values.items():
        if isinstance(table, Mapping):
            lines += ["", f"[{_toml_value(str(key))}]", *(_toml_line(name, value) for name, value in table.items())]
    return "\n".join([*lines, ""])


def _toml_line(key: object, value: object) -> str:
    """Format one ``key = value`` line. Raises ``TypeError`` if TOML cannot represent the value."""
    try:
        if value is None:
            raise ValueError("a setting cannot be None, because TOML has no null")
        return f"{_toml_value(str(key))} = {_toml_value(value)}"
    except TypeError, ValueError:
        raise TypeError(f"settings: {key!s:.100} = {value!r:.100} cannot be written to a TOML file") from None


def _toml_value(value: object) -> str:
    """Format a value as JSON without ASCII escapes, because TOML does not accept surrogate pairs."""
    text = json.dumps(value, ensure_ascii=False, allow_nan=False).replace("\x7f", "\\u007f")
    text.encode()
    return text
