"""``python -m tests.simulator``: run the deterministic simulator on many seeds, or trace one seed."""

from collections.abc import Callable
from typing import Annotated, Literal

from cyclopts import Parameter
from rich.table import Table

from replog.cli.inputs.machine_loader import find_modules_here
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.options import AsJson, Range, WholeNumber
from replog.cli.kit.printing import (
    new_table,
    print_json,
    print_line,
    print_table,
    print_text,
)
from replog.cli.node.sim import print_timer_failures, print_violation, showing_progress
from replog.errors import ConfigError
from replog.support.manual import DOCS
from replog.support.wording import counted

from .runner import SeedResult, SimulationReport, replay, replay_command, run_seeds

STEPS_PER_SEED = 2_500
JOBS_MAX = 256


def sim(
    *,
    seeds: Range | None = None,
    replay: WholeNumber | None = None,
    replicas: WholeNumber | None = None,
    state_machine: Annotated[str | None, Parameter(metavar="MODULE:CLASS")] = None,
    deploy: Annotated[str | None, Parameter(metavar="MODULE:CLASS")] = None,
    steps: WholeNumber = STEPS_PER_SEED,
    membership: Literal["changing", "fixed"] | None = None,
    jobs: WholeNumber | None = None,
    json: AsJson = False,
) -> int:
    """Run the real consensus code under simulated faults, once per seed, and check its invariants.

    Each seed selects its own mix of network, process, disk and clock faults, including lost disks. Half of the seeds
    also add, promote and remove members and witnesses, and half deploy and roll back code.

    Exits with code 0 if there is no violation. Otherwise it prints a replay command for each violation and exits with
    code 1. If no command has succeeded, the verdict is INCONCLUSIVE instead of CLEAN.

    Example: `python -m tests.simulator --seeds 0:100 --state-machine shop_sm:Shop`

    Args:
        seeds: The seeds to run, from A up to but excluding B. A seed determines its run, unless the state
            machine uses clocks or randomness.
        replay: Run this one seed and print its trace.
        replicas: The initial number of voters. By default, each seed picks 1, 3 or 5.
        state_machine: The state machine to run. Defaults to a register that keeps its whole history.
        deploy: A new version of the state machine. Every seed deploys it and rolls it back during the faults, and
            checks each version's invariants while it leads.
        steps: The number of simulated events per seed before fault injection stops.
        membership: Whether the membership changes during a run. By default, each seed decides.
        jobs: The number of processes. Defaults to the number of cores.
    """
    if (seeds is None) == (replay is None):
        raise ConfigError("give either --seeds A:B to run many seeds, or --replay SEED to trace one.")
    if jobs is not None and not 1 <= jobs <= JOBS_MAX:
        raise ConfigError(f"--jobs {jobs} is out of range; choose 1 to {JOBS_MAX}, or leave it out.")
    if deploy is not None and state_machine is None:
        raise ConfigError("--deploy needs --state-machine, which names the version that the cluster starts with.")
    find_modules_here()
    changes = None if membership is None else membership == "changing"
    if replay is not None:
        return _replay(replay, replicas, state_machine, steps, changes=changes, deploy=deploy, is_json=json)
    assert seeds is not None
    return _run(seeds, replicas, state_machine, steps, jobs, changes=changes, deploy=deploy, is_json=json)


def _run(
    seeds: range,
    replicas: int | None,
    state_machine: str | None,
    steps: int,
    jobs: int | None,
    *,
    changes: bool | None,
    deploy: str | None,
    is_json: bool,
) -> int:
    with showing_progress(len(seeds)) as show:
        report = run_seeds(
            seeds,
            replicas=replicas,
            state_machine=state_machine,
            steps=steps,
            processes=jobs,
            on_seed=lambda result: show(result.seed, result.violation),
            changes=changes,
            deploy=deploy,
        )
    again = replay_command(replicas, state_machine, steps, changes=changes, deploy=deploy)
    if is_json:
        print_json(_fields(report, again))
    else:
        _print_report(report, again)
        if deploy is not None:
            _print_deploy(report, deploy)
    return ExitCode.BUG if report.violations else ExitCode.OK


def _fields(report: SimulationReport, again: str) -> dict[str, object]:
    violations = [
        {"seed": seed, "checker": checker, "sentence": sentence, "replay": f"{again} {seed}"}
        for seed, checker, sentence in report.violations
    ]
    return {
        "seeds": report.seeds,
        "steps": report.steps,
        "faults": report.faults,
        "elections": report.elections,
        "slots_chosen": report.slots_chosen,
        "commands_applied": report.commands_applied,
        "commands_failed": report.commands_failed,
        "reads_linearizable": report.reads_linearizable,
        "reads_stale": report.reads_stale,
        "operations": report.operations,
        "timer_failures": report.findings.timer_failures,
        "violations": violations,
        "seconds": report.seconds,
    }


def _print_report(report: SimulationReport, again: str) -> None:
    """Print the statistics, then the verdict and the violations, which come last so that they stay on screen."""
    print_table(_figures(report))
    seeds = counted(report.seeds, "seed")
    if report.violations:
        print_text(("VIOLATED", "bold red"), f": {len(report.violations)} of {seeds}")
    else:
        print_text(_verdict(report), f": {seeds}, no violation")
    for seed, checker, sentence in report.violations:
        print_violation(sentence, f"seed {seed}  ", (checker, "bold"), ": ")
        print_text(f"  replay: {again} {seed}")
    if report.commands_applied or not report.violations:
        _print_untested(report)
    print_timer_failures(report.findings.timer_failures)


def _verdict(run: SimulationReport | SeedResult) -> tuple[str, str]:
    """Return the word and the style for a run without a violation. It is clean only if a command has succeeded."""
    return ("CLEAN", "bold green") if run.commands_applied > run.commands_failed else ("INCONCLUSIVE", "bold yellow")


def _print_deploy(report: SimulationReport, deploy: str) -> None:
    """Say how often the lead has passed between the two versions, and how often the old one was refused."""
    if changes := report.faults.get("code_changed", 0):
        print_text(f"the lead passed between {deploy} and the earlier code {counted(changes, 'time')}")
    else:
        print_text((f"{deploy} has never led", "bold yellow"), ". Run more seeds, or raise --steps.")
    print_text("--deploy activates no version. Test new commands and migrations with Sandbox.upgrade().")
    if refused := report.faults.get("rollback_refused", 0) + report.faults.get("code_refused", 0):
        print_text(
            (f"refused rollbacks: {refused:,}", "bold yellow"),
            f'. The earlier code would misread the stored data; see "Rollbacks" in {DOCS}/reference/version-rules.md',
        )


def _print_untested(report: SimulationReport | SeedResult) -> None:
    """Warn if no command was applied or all commands or queries failed, because such a run tests very little."""
    found = report.findings
    reads = report.reads_linearizable + report.reads_stale
    if not report.commands_applied:
        print_text(("no command was applied", "bold yellow"), ": nothing was tested")
    elif 0 < report.commands_applied == report.commands_failed:
        print_text(
            (f"all {report.commands_failed:,} commands failed", "bold yellow"),
            f": little was tested. The first: {found.failure}. If the state machine is correct, define "
            "`sim_workload()` in its module to generate valid commands",
        )
    if found.queries_failed and found.queries_failed >= reads:
        print_text(("all queries failed", "bold yellow"), f". The first: {found.query_failure}")


def _figures(report: SimulationReport) -> Table:
    rate = report.steps / report.seconds if report.seconds else 0.0
    table = new_table("WHAT", "COUNT", right=["COUNT"])
    rows = {
        "events": report.steps,
        "events a second": round(rate),
        "elections": report.elections,
        "slots chosen": report.slots_chosen,
        "commands applied, all replicas": report.commands_applied,
        "of them failed in the state machine": report.commands_failed,
        "linearizable reads answered": report.reads_linearizable,
        "stale reads answered": report.reads_stale,
        "client operations answered": report.operations,
        f"faults of {len(report.faults)} kinds, which --json names": sum(report.faults.values()),
    }
    for name, count in rows.items():
        table.add_row(name, f"{count:,}")
    table.add_row("seconds", f"{report.seconds:,.1f}")
    return table


def _replay(
    seed: int,
    replicas: int | None,
    state_machine: str | None,
    steps: int,
    *,
    changes: bool | None,
    deploy: str | None,
    is_json: bool,
) -> int:
    trace: list[str] = []
    emit: Callable[[str], None] = trace.append if is_json else print_line
    result = replay(
        seed, emit, replicas=replicas, state_machine=state_machine, steps=steps, changes=changes, deploy=deploy
    )
    violation = result.violation
    if is_json:
        found = None if violation is None else {"checker": violation[0], "sentence": violation[1]}
        print_json({"seed": seed, "violation": found, "steps": result.steps, "story": trace})
    elif violation is None:
        print_text(_verdict(result), f": seed {seed}, {result.steps:,} events, {result.slots_chosen:,} slots chosen")
        _print_untested(result)
        print_timer_failures(result.findings.timer_failures)
    else:
        print_violation(violation[1], ("VIOLATED", "bold red"), f": seed {seed}, {violation[0]}: ")
    return ExitCode.OK if violation is None else ExitCode.BUG
