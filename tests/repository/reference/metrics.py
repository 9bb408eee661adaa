"""The table of metrics, from the definitions that ``/metrics`` serves."""

from replog.node.monitoring.metrics import METRICS

from .markdown import line, table


def render() -> str:
    rows = [
        (
            f"`{metric.name}{{{metric.label}}}`" if metric.label else f"`{metric.name}`",
            metric.kind,
            line(metric.meaning),
        )
        for metric in METRICS
    ]
    return table(("Metric", "Type", "Meaning"), rows)
