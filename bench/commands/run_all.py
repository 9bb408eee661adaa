"""``bench all``: run the standard benchmarks in sequence, then draw the charts."""

from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import attrs
from cyclopts import Parameter

from bench.errors import ChildFailed
from bench.peers.compared_systems import ALL_PEERS
from bench.peers.local_install import is_installed
from bench.run_options import Names, RunOptions
from replog.cli.kit import ExitCode, print_note

from .codec import codec
from .compare_systems import COMPARE_OPTIONS, compare
from .cpu_cost import cost
from .failover import failover
from .latency import latency
from .log_recipe import log
from .membership_change import members
from .network import NETWORK_OPTIONS, missing_regions, network
from .plot import plot
from .reads import reads
from .recovery import recovery
from .scale import scale
from .soak import steady
from .storage import storage
from .throughput import throughput

_SMOKE_SECONDS = 0.4
_SMOKE_WARMUP = 0.2
_SMOKE_FAILOVER_SECONDS = 1.5
_SMOKE_STEADY_SECONDS = 3.0
_SMOKE_REPLACING_SECONDS = 20.0
_SMOKE_COST_SECONDS = 1.0
_SMOKE_CODEC_SECONDS = 0.01
_STEADY_SECONDS = 600.0
"""The duration of the soak test within ``bench all``. ``bench steady`` alone runs for an hour."""


def everything(
    *,
    peers: Names = ALL_PEERS,
    figures: Path | None = None,
    smoke: Annotated[bool, Parameter(negative=())] = False,
    options: RunOptions = RunOptions(),  # noqa: B008 - frozen
) -> int:
    """Run the standard benchmarks with their default settings and draw the charts. Takes about 3 hours.

    apps, fairness, handshakes, backup, calls, hosting and against are not included; run them separately.

    Example: `python -m bench all --peers none`

    Args:
        peers: Other systems to measure if they are installed; none measures only replog.
        figures: Directory for the charts; defaults to `figures` in --results.
        smoke: Only check that the benchmarks run, with tiny sizes and one short round. The figures are meaningless.
    """
    codes = []
    measurements = _smoke(peers, options) if smoke else _usual(peers, options)
    for number, (name, measure) in enumerate(measurements.items(), start=1):
        print_note((f"{number} of {len(measurements)}: {name}", "bold"))
        codes.append(measure())
        if codes[-1] == ExitCode.INTERRUPTED:
            return codes[-1]
    plot(results=options.results, figures=figures)
    return ChildFailed.exit_code if any(codes) else 0


def _usual(peers: Names, options: RunOptions) -> dict[str, Callable[[], int]]:
    slices = attrs.evolve(
        options, rounds=COMPARE_OPTIONS.rounds, seconds=COMPARE_OPTIONS.seconds, warmup=COMPARE_OPTIONS.warmup
    )
    return {
        "codec": lambda: codec(options=attrs.evolve(options, seconds=0.3, rounds=3)),
        "storage": lambda: storage(options=attrs.evolve(options, seconds=2.0, rounds=3)),
        "cost": lambda: cost(options=attrs.evolve(options, seconds=4.0)),
        "throughput": lambda: throughput(options=options),
        "latency": lambda: latency(options=options),
        "reads": lambda: reads(options=options),
        "scale": lambda: scale(options=attrs.evolve(options, rounds=min(3, options.rounds))),
        "recovery": lambda: recovery(options=attrs.evolve(options, rounds=min(3, options.rounds))),
        "members": lambda: members(options=attrs.evolve(options, seconds=60.0)),
        "steady": lambda: steady(options=attrs.evolve(options, seconds=_STEADY_SECONDS)),
        "failover": lambda: failover(peers=peers, options=attrs.evolve(options, seconds=4.0)),
        "compare": lambda: compare(peers=peers, options=slices),
        "log": lambda: log(peers=_if_installed("nats", peers), options=attrs.evolve(slices, rounds=10)),
        "network": lambda: _network(peers, attrs.evolve(options, rounds=min(3, options.rounds)), smoke=False),
    }


def _smoke(peers: Names, options: RunOptions) -> dict[str, Callable[[], int]]:
    tiny = attrs.evolve(options, rounds=1, seconds=_SMOKE_SECONDS, warmup=_SMOKE_WARMUP)
    return {
        "codec": lambda: codec(commands=(1, 4), options=attrs.evolve(tiny, seconds=_SMOKE_CODEC_SECONDS)),
        "storage": lambda: storage(records=(1, 4), changed=(100,), options=tiny),
        "cost": lambda: cost(options=attrs.evolve(tiny, seconds=_SMOKE_COST_SECONDS)),
        "throughput": lambda: throughput(
            clients=(4,), connections=(2,), value_bytes=(175,), replicas=(3,), batches=(4,), options=tiny
        ),
        "latency": lambda: latency(rates=(200,), connections=2, outstanding_max=64, options=tiny),
        "reads": lambda: reads(clients=(4,), connections=2, options=tiny),
        "scale": lambda: scale(
            log=(500,), sessions=(3,), state=(500,), replicas=(1,), clients=4, connections=2, options=tiny
        ),
        "recovery": lambda: recovery(sizes=(500,), options=tiny),
        "members": lambda: members(
            changes=2, orders=500, clients=4, options=attrs.evolve(tiny, seconds=_SMOKE_REPLACING_SECONDS)
        ),
        "steady": lambda: steady(
            kill_every=1.0, clients=4, connections=2, options=attrs.evolve(tiny, seconds=_SMOKE_STEADY_SECONDS)
        ),
        "failover": lambda: failover(
            peers=peers,
            clients=4,
            connections=2,
            options=attrs.evolve(tiny, seconds=_SMOKE_FAILOVER_SECONDS),
        ),
        "compare": lambda: compare(peers=peers, clients=(4,), connections=(2,), kills=1, options=tiny),
        "log": lambda: log(rows=("delivery-1",), peers=_if_installed("nats", peers), options=tiny),
        "network": lambda: _network(peers, tiny, smoke=True),
    }


def _if_installed(program: str, peers: Names) -> Names:
    """Return ``--peers`` for a benchmark that would download a missing peer."""
    is_wanted = any(peer.startswith(program) for peer in peers)
    return (program if is_wanted and is_installed(program) else "none",)


def _network(peers: Names, options: RunOptions, *, smoke: bool) -> int:
    peers = _if_installed("etcd", peers)
    if reason := missing_regions(has_etcd="etcd" in peers):
        print_note(f"skipped: {reason}")
        return 0
    return network(peers=peers, smoke=smoke, options=attrs.evolve(options, seconds=NETWORK_OPTIONS.seconds))
