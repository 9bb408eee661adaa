"""``bench plot``: draw charts from benchmark result files."""

from pathlib import Path

from bench.errors import BenchError
from bench.report.result_file import latest_results, read_result
from bench.run_options import DEFAULT_RESULTS
from replog.cli.kit import print_json, print_line, print_note
lazy from bench.report.charts import comparison, failover, quick, scale_recovery_latency, soak
lazy from bench.report.charts.style import save

_DRAWN = ("compare", "failover", "scale", "recovery", "latency", "throughput", "steady")


def plot(
    *files: Path,
    results: Path = DEFAULT_RESULTS,
    figures: Path | None = None,
    json: bool = False,
) -> None:
    """Draw result files as SVG and PNG charts, in light and dark themes, with the machine in the caption.

    Example: `python -m bench plot --figures charts`

    Args:
        files: Result files to draw; defaults to the newest file of each benchmark in --results.
        results: Directory that holds the result files.
        figures: Directory for the charts; defaults to `figures` in --results.
        json: Print the charts' paths as one JSON object.
    """
    contents = [read_result(path) for path in files] or list(latest_results(results).values())
    makers = {
        "quick": quick.charts,
        "compare": comparison.charts,
        "failover": failover.charts,
        "scale": scale_recovery_latency.scale_charts,
        "recovery": scale_recovery_latency.recovery_charts,
        "latency": scale_recovery_latency.latency_charts,
        "throughput": scale_recovery_latency.throughput_charts,
        "steady": soak.charts,
    }
    paths = []
    for content in contents:
        for chart in makers[content["command"]](content) if content["command"] in makers else ():
            paths += save(chart, figures or results / "figures")
    if not paths:
        place = ", ".join(map(str, files)) or results
        raise BenchError(f"nothing to draw in {place}; first run one of these benchmarks: {', '.join(_DRAWN)}.")
    for name in _DRAWN:
        if name not in {content["command"] for content in contents}:
            print_note(f"no result of `{name}`, so its charts are skipped")
    if json:
        print_json({"figures": [str(path) for path in paths]})
    else:
        for path in paths:
            print_line(str(path))
