"""``replog recover``: a quorum of the disks is lost; look at what is left, read a plan, carry it out."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from cyclopts import Parameter

from replog.cli.support.machine_loader import machine_maker, print_replayed
from replog.cli_kit.options import AsJson
from replog.cli_kit.printing import done, new_table, note, print_json, print_table, print_text, typed
from replog.errors import ConfigError
from replog.paxos.ballot import NodeId, node_name
from replog.wire.status import format_moment

if TYPE_CHECKING:
    from replog.backup.disaster_recovery import RecoveryPlan

PlanFile = Annotated[Path, Parameter(metavar="PLAN")]
ConfigFile = Annotated[
    Path, Parameter(name="--config", env_var="REPLOG_CONFIG", help="The lost cluster's own: replica.toml of any node.")
]
ArchiveFolder = Annotated[
    Path | None,
    Parameter(name="--archive", help="That of the lost cluster's log, to compare with the replicas' state."),
]


def survey(
    directory: Path,
    /,
    *directories: Path,
    backup: Annotated[Path | None, Parameter(metavar="FILE")] = None,
    plan: Annotated[Path, Parameter(metavar="PLAN")] = Path("recovery-plan.json"),
    json: AsJson = False,
) -> None:
    """Look at all data directories that are left, and write a plan: what can be had back, and what may be lost.

    Nothing is changed. Stop the nodes first, and bring what is left on other machines here, as copies.

    Parameters
    ----------
    directory
        A data directory that is left, or a copy of one.
    directories
        The others: the more there are, the more can be had back.
    backup
        The newest one of this cluster: to begin with where no state that is left leads to the logs.
    plan
        Where the plan is written.
    """
    import msgspec

    from replog.backup.disaster_recovery import make_plan, write_plan

    made = make_plan([directory, *directories], backup=backup, tell=note)
    write_plan(plan, made)
    if json:
        print_json(msgspec.structs.asdict(made))
        return
    _print_plan(made)
    if made.through:
        command = typed("replog", "recover", "apply", plan, "NEW_DIRECTORY", "--config", "replica.toml")
        note(("next:", "bold"), f"  read {plan}, then: {command}")


def apply(
    plan: PlanFile, directory: Path, /, *, config: ConfigFile, archive: ArchiveFolder = None, json: AsJson = False
) -> None:
    """Make the data directory of a new cluster of one node, as the plan says. What is left stays as it is.

    It refuses if anything was written to a directory since the plan was made. Given again after an interruption it
    begins anew.

    Parameters
    ----------
    plan
        What `recover survey` wrote.
    directory
        A new one: made if absent, must be empty.
    """
    from replog.backup.disaster_recovery import read_plan, recover

    identity, stood, replayed = recover(read_plan(plan), directory, archive=archive, tell=note, **_machine(config))
    with done("the directory was made"):
        name = node_name(NodeId(identity.node))
        if json:
            print_json(
                {
                    "directory": str(directory),
                    "cluster_id": identity.cluster,
                    "node": name,
                    "slot": stood.applied_through,
                    "log_time_ms": stood.log_time_ms,
                    "digest": stood.digest,
                    "replayed": replayed,
                }
            )
            return
        print_text(f"recovered    {directory}, for {name}")
        print_text(f"stands at    slot {stood.applied_through:,}, {format_moment(stood.log_time_ms)}")
        print_replayed(replayed)
        print_text(f"cluster      {identity.cluster.hex()}, a new one: nodes and clients of the old one are refused")
        compared = ("--archive", archive) if archive else ()
        command = typed("replog", "recover", "verify", plan, directory, "--config", config, *compared)
        note(("next:", "bold"), f"  {command}")
        note(("then:", "bold"), f"  set data_dir to {directory}, start {name}, and let the others join (`replog join`)")


def verify(
    plan: PlanFile, directory: Path, /, *, config: ConfigFile, archive: ArchiveFolder = None, json: AsJson = False
) -> None:
    """Do all of the plan once more in a folder that is thrown away, and compare; before the new node is started.

    Parameters
    ----------
    plan
        What `recover survey` wrote.
    directory
        What `recover apply` made.
    """
    from replog.backup.disaster_recovery import read_plan, verify_recovered

    stood, replayed = verify_recovered(read_plan(plan), directory, archive=archive, tell=note, **_machine(config))
    if json:
        print_json({"is_right": True, "slot": stood.applied_through, "digest": stood.digest, "replayed": replayed})
    else:
        print_text(f"{directory} begins with slot {stood.applied_through:,} of the old cluster, as the plan says")
        print_replayed(replayed)
        print_text(
            ("right, if these commands failed on the replicas, too" if replayed.is_doubtful else "right", "bold")
        )


def _machine(config: Path) -> dict[str, Any]:
    """What the log has to be run by."""
    from replog.config import load_config

    loaded = load_config(config)
    make_machine = machine_maker(loaded.state_machine)
    if make_machine is None:
        raise ConfigError(f"{config} names no state_machine, and the log has to be run by it.")
    return {"make_machine": make_machine, "sessions": loaded.sessions}


def _print_plan(plan: RecoveryPlan) -> None:
    table = new_table("NODE", "CHOSEN", "STATE", "DIRECTORY", right=("CHOSEN", "STATE"), whole=("DIRECTORY",))
    for one in plan.directories:
        state = "-" if one.state_through is None else f"{one.state_through:,}"
        table.add_row(
            one.node, f"{one.chosen_through:,}", state, one.path + (f": {one.problem}" if one.problem else "")
        )
    print_table(table)
    print_text()
    for sentence in plan.says:
        print_text(f"- {sentence}")
    if plan.open_slots:
        newest_ms = max(one.time_ms for one in plan.open_slots)
        if newest_ms:
            print_text(f"- The newest command that is left was stamped {format_moment(newest_ms)}.")
