"""``replog recover``: disaster recovery after a quorum of disks is lost. Write a plan, apply it and verify it."""

from pathlib import Path
from typing import Annotated, Any

import msgspec
from cyclopts import Parameter

from replog.cli.inputs.machine_loader import machine_maker, print_replayed
from replog.cli.kit.options import AsJson
from replog.cli.kit.printing import (
    new_table,
    print_json,
    print_note,
    print_table,
    print_text,
    reporting_result,
    shell_command,
    warn,
)
from replog.cli.kit.signals import cleaning_up_on_termination
from replog.cli.node.init import keep_addresses
from replog.errors import ConfigError
from replog.paxos.ballot import NodeId, node_name
from replog.wire.status import format_moment
lazy from replog.config import load_with_origins
lazy from replog.node.settings import ReplicaConfig
lazy from replog.operations.backup.disaster_recovery import (
    RecoveryPlan,
    make_plan,
    read_plan,
    recover,
    verify_recovered,
    write_plan,
)
lazy from replog.storage.datadir.ownership import ownership_warnings

PlanFile = Annotated[Path, Parameter(metavar="PLAN")]
ConfigFile = Annotated[
    Path | None,
    Parameter(
        name="--config",
        env_var="REPLOG_CONFIG",
        help="The replica.toml of any node of the lost cluster. Without it, only the REPLOG_... variables count.",
    ),
]
ArchiveFolder = Annotated[
    Path | None,
    Parameter(name="--archive", help="The lost cluster's log archive, to check against the replicas' state."),
]


@cleaning_up_on_termination()
def survey(
    directory: Path,
    /,
    *directories: Path,
    backup: Annotated[Path | None, Parameter(metavar="FILE")] = None,
    plan: Annotated[Path, Parameter(metavar="PLAN")] = Path("recovery-plan.json"),
    json: AsJson = False,
) -> None:
    """Examine the surviving data directories, and write a plan that states what is recoverable and what may be lost.

    The directories are not modified. Stop the nodes first, and copy the directories from other hosts to this one.

    Example: `replog recover survey copy-n1 copy-n2 --backup latest.backup`

    Args:
        directory: A surviving data directory, or a copy of one.
        directories: The other surviving directories. Each one may make more data recoverable.
        backup: The cluster's newest backup. It is the starting point if no surviving state connects to the logs.
        plan: The file to write the plan to.
    """
    made = make_plan([directory, *directories], backup=backup, tell=print_note)
    write_plan(plan, made)
    if json:
        print_json(msgspec.structs.asdict(made))
        return
    _print_plan(made)
    if made.through:
        command = shell_command("replog", "recover", "apply", plan, "NEW_DIRECTORY", "--config", "replica.toml")
        print_note(("next:", "bold"), f"  read {plan}, then: {command}")
        print_note(
            "without a configuration file, set REPLOG_STATE_MACHINE, and REPLOG_DATA_DIR to a surviving directory"
        )


@cleaning_up_on_termination()
def apply(
    plan: PlanFile,
    directory: Path,
    /,
    *,
    config: ConfigFile = None,
    archive: ArchiveFolder = None,
    json: AsJson = False,
) -> None:
    """Create the data directory of a new single-node cluster from a recovery plan.

    The surviving directories are not modified. The command fails if any of them changed after the plan was written. If
    interrupted, run the same command again to start over.

    Example: `replog recover apply recovery-plan.json new-data --config replica.toml`

    Args:
        plan: The plan that `replog recover survey` wrote.
        directory: The new data directory. It must be empty or absent.
    """
    warn(*ownership_warnings(directory))
    planned = read_plan(plan)
    loaded, machine = _load(config)
    warnings = list(planned.warnings)
    identity, stood, replayed = recover(
        planned, directory, archive=archive, tell=print_note, warn=warnings.append, **machine
    )
    warn(*warnings)
    with reporting_result("the directory was created"):
        name = node_name(NodeId(identity.node))
        if address := loaded.members.get(identity.node):
            keep_addresses(directory, {identity.node: address})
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
                    "warnings": warnings,
                }
            )
            return
        print_text(f"recovered    {directory}, for {name}")
        print_text(f"position     slot {stood.applied_through:,}, {format_moment(stood.log_time_ms)}")
        print_replayed(replayed)
        print_text(f"cluster      {identity.cluster.hex()}, a new one: nodes and clients of the old one are refused")
        compared = ("--archive", archive) if archive else ()
        configured = ("--config", config) if config else ()
        command = shell_command("replog", "recover", "verify", plan, directory, *configured, *compared)
        print_note(("next:", "bold"), f"  {command}")
        if address:
            print_note(
                f"{name} keeps the address {address}; on another host, change it in the configuration or members.toml"
            )
        print_note(
            ("then:", "bold"), f"  set data_dir to {directory}, start {name}, and let the others join (`replog join`)"
        )


@cleaning_up_on_termination()
def verify(
    plan: PlanFile,
    directory: Path,
    /,
    *,
    config: ConfigFile = None,
    archive: ArchiveFolder = None,
    json: AsJson = False,
) -> None:
    """Check a recovered directory by repeating the plan in a temporary directory and comparing the results.

    Run this before you start the new node.

    Example: `replog recover verify recovery-plan.json new-data --config replica.toml`

    Args:
        plan: The plan that `replog recover survey` wrote.
        directory: The directory that `replog recover apply` created.
    """
    planned = read_plan(plan)
    _, machine = _load(config)
    warnings = list(planned.warnings)
    stood, replayed = verify_recovered(
        planned, directory, archive=archive, tell=print_note, warn=warnings.append, **machine
    )
    warn(*warnings)
    if json:
        verdict = {"is_right": True, "slot": stood.applied_through, "digest": stood.digest}
        print_json(verdict | {"replayed": replayed, "warnings": warnings})
    else:
        print_text(f"{directory} begins with slot {stood.applied_through:,} of the old cluster, as the plan says")
        print_replayed(replayed)
        print_text(
            (
                "right, provided that these commands also failed on the replicas" if replayed.is_doubtful else "right",
                "bold",
            )
        )


def _load(config: Path | None) -> tuple[ReplicaConfig, dict[str, Any]]:
    """Return the configuration, and the state machine factory and session settings that replaying the log requires."""
    loaded, _ = load_with_origins(config)
    make_machine = machine_maker(loaded.state_machine)
    if make_machine is None:
        raise ConfigError(
            f"{config or 'the environment'} names no state_machine; set it, because recovery must replay the log."
        )
    return loaded, {"make_machine": make_machine, "sessions": loaded.sessions}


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
    if newest_ms := max((one.time_ms for one in plan.open_slots), default=0):
        print_text(f"- The newest surviving command has the log time {format_moment(newest_ms)}.")
