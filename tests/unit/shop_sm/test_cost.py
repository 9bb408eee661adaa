"""The shop's cost benchmark runs to completion and covers every command."""

from .cost import measure


def test_the_in_memory_benchmark_reports_positive_figures() -> None:
    """The in-memory benchmark reports each figure, and all figures are positive."""
    costs = measure(products=20, stored_orders=200, measured=100)
    assert {"order_of_3_lines_us", "product_query_us", "order_query_us", "anonymous_mib"} <= costs.keys()
    assert all(value > 0 for value in costs.values())
