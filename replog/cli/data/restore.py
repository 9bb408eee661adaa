"""``replog restore``: a new cluster from a backup, on one machine or on each."""

from __future__ import annotations

import shlex
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from cyclopts import Parameter

from replog.cli.node.init import node_option, parse_members
from replog.cli.support.machine_loader import machine_maker, print_replayed
from replog.cli.support.progress import bytes_progress
from replog.cli_kit.options import AsJson, WholeNumber
from replog.cli_kit.printing import done, note, print_json, print_text
from replog.errors import ConfigError
from replog.paxos.ballot import NodeId, node_name
from replog.wire.status import format_moment

if TYPE_CHECKING:
    from collections.abc import Mapping

    from replog.backup.restore import Point, Restored


def restore(
    backup: Path,
    directory: Path,
    /,
    *,
    node: Annotated[str, Parameter(metavar="NODE")] = "n1",
    member: Annotated[list[str] | None, Parameter(negative=(), metavar="NODE=HOST:PORT")] = None,
    cluster: Annotated[str, Parameter(metavar="ID")] = "",
    archive: Path | None = None,
    slot: WholeNumber | None = None,
    time: Annotated[str, Parameter(metavar="TIME")] = "",
    state_machine: Annotated[str, Parameter(metavar="MODULE:CLASS")] = "",
    json: AsJson = False,
) -> None:
    """Begin a new cluster with what a backup has. Nothing of the old one is touched.

    With one `--member` the cluster has one node, and the others join it (`replog join`). With several, run it on each
    machine with the same words but for `--node`; it prints them. Given again after an interruption it begins anew.

    Parameters
    ----------
    backup
        A file that `replog backup create` made.
    directory
        Made if absent, must be empty; where the node will keep its data.
    node
        Whose directory this is.
    member
        One voter of the new cluster as node=host:port; repeat it for each. If left out, those of the old one.
    cluster
        The new cluster's id, which the first machine was told; leave it out there.
    archive
        Folder of `replog archive`: go on behind the backup with it, to its end if nothing else is said.
    slot
        The last slot of the archive that counts.
    time
        The last moment that counts, like 2026-12-18T18:05:00, in UTC if it names no other zone.
    state_machine
        What the log was run by; needed with `--archive`.
    """
    from replog.backup.restore import restore_backup

    members = _founders(backup, member)
    own = _own(node, members)
    point = _point(archive, slot, time, state_machine)
    with bytes_progress("restoring") as progress:
        restored = restore_backup(
            backup,
            directory,
            node=own,
            founders=tuple(members),
            cluster=_cluster(cluster),
            point=point,
            progress=progress,
        )
    with done("the directory was made"):
        _print(directory, restored, members, is_json=json)
        _say_what_lacks(restored, point)
        asked = {"--archive": archive, "--slot": slot, "--time": time, "--state-machine": state_machine}
        _say_what_next(["replog", "restore", str(backup), str(directory)], restored, members, asked)


def _founders(backup: Path, told: list[str] | None) -> dict[NodeId, str]:
    """Those that were named, or those of the cluster that was saved."""
    from replog.backup import BackupFile

    if told is None:
        with BackupFile(backup) as opened:
            told = [f"{name}={address}" for name, address in opened.facts.members.items()]
    return parse_members(told)


def _own(text: str, members: dict[NodeId, str]) -> NodeId:
    node = node_option(text)
    if node not in members:
        names = ", ".join(map(node_name, members))
        raise ConfigError(f"node {node_name(node)} is not among the members {names}: name another one with --node.")
    return node


def _cluster(text: str) -> bytes:
    try:
        cluster = bytes.fromhex(text)
    except ValueError:
        cluster = b"?"
    if len(cluster) not in (0, 16):
        raise ConfigError(f"cluster {text!r:.100} is not what the first machine was told: 32 hexadecimal digits.")
    return cluster


def _point(archive: Path | None, slot: int | None, time: str, state_machine: str) -> Point | None:
    from replog.backup.restore import Point
    from replog.paxos.ballot import Slot

    if archive is None:
        if slot is not None or time:
            raise ConfigError("a later point than the backup's needs the archive of the log: --archive FOLDER.")
        return None
    make_machine = machine_maker(state_machine)
    if make_machine is None:
        raise ConfigError("an archive is run through the state machine again: --state-machine module:Class.")
    return Point(
        archive=archive,
        make_machine=make_machine,
        slot=None if slot is None else Slot(slot),
        time_ms=parse_moment(time) if time else None,
    )


def parse_moment(text: str) -> int:
    """Milliseconds since 1970. Raises ``ConfigError``."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ConfigError(f"{text!r:.100} is no time; write it like 2026-12-18T18:05:00.") from None
    return int((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp() * 1000)


def _print(directory: Path, restored: Restored, members: dict[NodeId, str], *, is_json: bool) -> None:
    identity, stood = restored.identity, restored.stood
    if is_json:
        print_json(
            {
                "directory": str(directory),
                "cluster_id": identity.cluster,
                "node": node_name(identity.node),
                "members": {node_name(node): address for node, address in members.items()},
                "restored_from": restored.facts.cluster_id,
                "slot": stood.applied_through,
                "log_time_ms": stood.log_time_ms,
                "digest": stood.digest,
                "replayed": restored.replayed,
            }
        )
        return
    print_text(f"restored     {directory}, for {node_name(identity.node)}")
    moment = format_moment(stood.log_time_ms)
    print_text(f"stands at    slot {stood.applied_through:,}, {moment}; what came later is not here")
    if restored.replayed is not None:
        print_replayed(restored.replayed)
    print_text(f"cluster      {identity.cluster.hex()}, a new one: clients of the old one are refused")


def _say_what_lacks(restored: Restored, point: Point | None) -> None:
    """Whoever asks for a moment may not know that the archive ends before it."""
    if point is not None and point.time_ms is not None and restored.archived_ms < point.time_ms:
        note(f"the archive ends at {format_moment(restored.archived_ms)}: what happened from then on is not here.")


def _say_what_next(
    words: list[str], restored: Restored, members: dict[NodeId, str], asked: Mapping[str, object]
) -> None:
    own = restored.identity.node
    others = [node for node in members if node != own]
    cluster = restored.identity.cluster.hex()
    options = [str(word) for name, value in asked.items() if value for word in (name, value)]
    if others:
        named = [word for node, address in members.items() for word in ("--member", f"{node_name(node)}={address}")]
        for other in others:
            command = shlex.join([*words, "--node", node_name(other), *named, "--cluster", cluster, *options])
            note(("next:", "bold"), f"  on the machine of {node_name(other)}: {command}")
        note(("then:", "bold"), "  start each node (`replog serve`); `replog status` shows them")
    else:
        note(("next:", "bold"), "  start the node (`replog serve`)")
        endpoint = members[own]
        note(("then:", "bold"), f"  on each other machine: replog join DIR --address HOST:PORT --endpoints {endpoint}")
