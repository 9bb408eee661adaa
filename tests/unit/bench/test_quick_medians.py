"""``bench quick --runs`` reports the median of each figure."""

from unittest import mock

import pytest

from bench.commands.quick import quick
from bench.run_options import RunOptions
from bench.scenarios.quick import median_facts


def test_each_number_has_its_own_median_and_the_timeline_fits_the_pause():
    runs = [
        [{"rate_per_s": rate, "longest_pause_ms": pause, "timeline": [pause]}]
        for rate, pause in ((20, 900), (10, 50), (90, 70))
    ]
    assert median_facts(runs) == [
        {"rate_per_s": 20, "longest_pause_ms": 70, "timeline": [70], "runs": 3, "rate_range_per_s": (10, 90)}
    ]


@pytest.mark.slow
def test_each_run_has_a_new_folder_and_the_chart_shows_the_range_of_their_rates(tmp_path):
    style = pytest.importorskip("bench.report.charts.style")
    fact = {"callers": 1, "longest_pause_ms": 50, "timeline": [(0, 0), (1, 9)]}
    loads = ("typed", "orders", "unbatched", "kill")
    runs = [[fact | {"load": load, "rate_per_s": rate} for load in loads] for rate in (90, 10, 20)]
    with (
        mock.patch("bench.commands.quick.measure_quick", side_effect=runs) as measure,
        mock.patch("bench.commands.quick.save") as save,
    ):
        quick(runs=3, options=RunOptions(results=tmp_path, data=tmp_path, as_json=True))
    assert len({call.args[1] for call in measure.call_args_list}) == 3
    rates = save.call_args.args[0].draw(style.LIGHT).axes[0]
    assert [bar.get_height() for bar in rates.patches] == [20, 20, 20]
    assert [list(ranges.get_segments()[0][:, 1]) for ranges in rates.collections] == [[10, 90]] * 3
