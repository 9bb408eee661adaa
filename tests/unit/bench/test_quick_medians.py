"""``bench quick --runs`` reports the median of each figure."""

from bench.scenarios.quick import median_facts


def test_each_number_has_its_own_median_and_the_timeline_fits_the_pause():
    runs = [
        [{"rate_per_s": rate, "longest_pause_ms": pause, "timeline": [pause]}]
        for rate, pause in ((20, 900), (10, 50), (90, 70))
    ]
    assert median_facts(runs) == [
        {"rate_per_s": 20, "longest_pause_ms": 70, "timeline": [70], "runs": 3, "rate_range_per_s": (10, 90)}
    ]
