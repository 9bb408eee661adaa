"""The command tree of ``python -m bench``. A subcommand's module is imported only when the command line names it."""

from collections.abc import Sequence

import cyclopts

from replog.cli.kit import add_command, new_app, run

from .errors import BenchError
from .partial_results import treat_sigterm_as_interrupt
from .python_build import reexec_with_chosen_python

_LOAD = cyclopts.Group("Under load", sort_key=1)
_FAULTS = cyclopts.Group("Faults and growth", sort_key=2)
_MICRO = cyclopts.Group("Microbenchmarks", sort_key=3)
_REPORT = cyclopts.Group("Comparisons and charts", sort_key=4)
_ABOUT = cyclopts.Group("About", sort_key=5)

COMMANDS = (
    (_LOAD, "quick", "quick:quick", "Measure orders, batching and a leader kill in a minute."),
    (_LOAD, "throughput", "throughput:throughput", "Measure commands per second at a fixed concurrency."),
    (_LOAD, "latency", "latency:latency", "Measure command latency at fixed arrival rates."),
    (_LOAD, "reads", "reads:reads", "Measure linearizable, stale and mixed reads."),
    (_LOAD, "feed", "watch_and_timers:feed", "Measure watches and timers against their targets."),
    (_LOAD, "log", "log_recipe:log", "Measure a log's appends, readers and checkpoints."),
    (_LOAD, "embedded", "embedded:embedded", "Compare an embedded stale read with one over loopback."),
    (_LOAD, "services", "typed_service_cost:services", "Measure typed calls against bytes, and as tables grow."),
    (_LOAD, "export", "table_export:export", "Export or import a large table beside writes."),
    (_LOAD, "scans", "long_queries:scans", "Measure writes beside a query that reads a whole table."),
    (_LOAD, "migration", "migration:migration", "Measure calls while a large table with an index is migrated."),
    (_LOAD, "index", "index_build:index_build", "Measure calls while the leader builds an index."),
    (_LOAD, "fairness", "fairness:fairness", "Measure one client while another floods the leader."),
    (_LOAD, "handshakes", "handshakes:handshakes", "Measure a node's CPU and memory use for TLS handshakes."),
    (_LOAD, "network", "network:network", "Measure catch-up, reads and transfers between regions."),
    (_FAULTS, "steady", "soak:steady", "Run a one-hour soak test that kills a node every minute."),
    (_FAULTS, "failover", "failover:failover", "Measure the outage when the leader fails."),
    (_FAULTS, "recovery", "recovery:recovery", "Measure how long a restarted replica takes to catch up."),
    (_FAULTS, "members", "membership_change:members", "Measure membership changes and node replacement."),
    (_FAULTS, "backup", "backup:backup", "Measure a backup under load, and the restore."),
    (_FAULTS, "scale", "scale:scale", "Measure puts as log, sessions, state and cluster grow."),
    (_FAULTS, "lived-in", "lived_in:lived_in", "Measure pages, commands and an outage in a large shop."),
    (_MICRO, "cost", "cpu_cost:cost", "Estimate the CPU cost per slot, client frame and command."),
    (_MICRO, "calls", "call_counts:calls", "Count calls per slot, client frame and command."),
    (_MICRO, "storage", "storage:storage", "Measure log commits and state flushes on this disk."),
    (_MICRO, "history", "history:history", "Compare the replay rates of history and restore."),
    (_MICRO, "codec", "codec:codec", "Time the encoding, decoding and applying of commands."),
    (_REPORT, "apps", "apps:apps", "Compare application workloads with PostgreSQL and etcd."),
    (_REPORT, "compare", "compare_systems:compare", "Compare replog with etcd, ZooKeeper and other systems."),
    (_REPORT, "gateway", "http_gateway:gateway", "Compare the HTTP gateway with etcd's JSON gateway."),
    (_REPORT, "against", "compare_versions:against", "Compare this version with another checkout of replog."),
    (_REPORT, "blocking", "blocking_client:blocking", "Compare a blocking call's CPU time with another checkout."),
    (_REPORT, "startup", "startup:startup", "Compare a node's start time with another checkout."),
    (_REPORT, "hosting", "server_vs_embedded:hosting", "Compare replog serve with embedding and other Pythons."),
    (_REPORT, "plot", "plot:plot", "Draw charts from the newest result files."),
    (_REPORT, "sitting", "sitting:sitting", "Measure every published figure, and print the tables."),
    (_REPORT, "all", "run_all:everything", "Run the standard benchmarks, then draw the charts."),
)  # fmt: skip
"""For each subcommand: its help group, its name, its ``module:function`` and its one-line summary."""


def build_app(tokens: Sequence[str] = ()) -> cyclopts.App:
    """Build the command tree, importing only the subcommand modules that ``tokens`` names."""
    app = new_app(
        "python -m bench",
        "Measure replog's performance on this machine, and check a change for regressions.\n\n"
        "Each benchmark prints a table and writes a result file that records the machine, versions and settings. "
        "docs/internals/benchmarking.md explains the results. Run benchmarks on an otherwise idle machine.\n\n"
        "Example: `python -m bench quick`",
    )
    app["--help"].group = _ABOUT
    for group, name, target, summary in COMMANDS:
        add_command(app, f"bench.commands.{target}", name, summary, group=group, tokens=tokens)
    return app


def command(tokens: Sequence[str]) -> int:
    """Run ``python -m bench``, under the interpreter given by ``--python`` if any, and return the exit code."""

    def measure(words: Sequence[str]) -> object:
        reexec_with_chosen_python(words)
        treat_sigterm_as_interrupt()
        try:
            return build_app(words)(words)
        except ModuleNotFoundError as error:
            raise BenchError(
                f"{error.name} is not installed. Run `make env` to create an environment with the benchmark's packages."
            ) from error

    return run(measure, tokens)
