"""Cron expressions give the times that ``cronsim`` gives, and a skipped or repeated time is due once."""

from datetime import UTC, datetime, timedelta
from itertools import islice
from random import Random
from zoneinfo import ZoneInfo

import pytest
from cronsim import CronSim, CronSimError

from replog.recipes.parts.cron import Cron
from replog.service.values.time_zones import with_rules
from tests.unit.service.test_time_zones import UNUSUAL_ZONES, transitions


def due_times(expression: str, after: datetime, key: str, count: int) -> list[datetime]:
    cron, zone = Cron(expression), with_rules(ZoneInfo(key))
    return [after := cron.next_after(after, zone) for _ in range(count)]


def reference(expression: str, after: datetime, key: str, count: int) -> list[datetime]:
    """Return the times of ``cronsim``. In a repeated hour its first may have passed, and is dropped."""
    times = (one.astimezone(UTC) for one in CronSim(expression, after.astimezone(ZoneInfo(key))))
    return list(islice((one for one in times if one > after), count))


def random_field(random: Random, first: int, last: int, *special: str) -> str:
    def item() -> str:
        low, high = sorted(random.sample(range(first, last + 1), 2))
        step = random.randint(1, last // 2)
        return random.choice([f"{low}", f"{high}", f"{low}-{high}", f"{low}-{high}/{step}", f"{low}/{step}", *special])

    return random.choice(["*", f"*/{random.randint(1, last // 2)}", item(), f"{item()},{item()}"])


@pytest.mark.slow
def test_random_expressions_agree_with_cronsim() -> None:
    random, compared = Random(1), 0
    for _ in range(500):
        fields = ((0, 59), (0, 23), (1, 31, "L"), (1, 12, "feb", "MAR-oct"), (0, 7, "Sun", "MON-FRI", "5L", "2#3"))
        expression = " ".join(random_field(random, *field) for field in fields)
        after = datetime(2025, 1, 1, tzinfo=UTC) + timedelta(seconds=random.uniform(0, 3e9))
        try:
            expected = reference(expression, after, "Asia/Kathmandu", 4)
        except CronSimError:  # it refuses a day that the month lacks, even if a day of the week matches
            continue
        if len(expected) == 4:
            assert due_times(expression, after, "Asia/Kathmandu", 4) == expected, (expression, after)
            compared += 1
    assert compared > 450


@pytest.mark.slow
@pytest.mark.parametrize("key", UNUSUAL_ZONES)
def test_the_times_around_each_transition_agree_with_cronsim(key: str) -> None:
    expressions = ("0 0 * * *", "30 1 * * *", "15 2 * * *", "0,30 0-3,23 * * *", "*/20 * * * *", "0 * * * *")
    for transition in transitions(with_rules(ZoneInfo(key)), 2027, 2090):
        for expression in expressions:
            for minutes in (-100, -1, 0, 20):
                after = transition + timedelta(minutes=minutes)
                assert due_times(expression, after, key, 5) == reference(expression, after, key, 5), (expression, after)


@pytest.mark.parametrize(
    ("expression", "key", "after", "expected"),
    [
        ("30 2 * * *", "Europe/Berlin", "2027-03-28T00:00+01:00", "03-28T03:00+02:00 03-29T02:30+02:00"),
        ("30 2 * * *", "Europe/Berlin", "2027-10-31T00:00+02:00", "10-31T02:30+02:00 11-01T02:30+01:00"),
        ("30 2 * * *", "Europe/Berlin", "2027-10-31T02:10+01:00", "11-01T02:30+01:00"),
        ("*/30 2 * * *", "Europe/Berlin", "2027-03-28T00:00+01:00", "03-28T03:00+02:00 03-29T02:00+02:00"),
        ("0 */2 * * *", "Europe/Berlin", "2027-10-31T01:00+02:00", "10-31T02:00+02:00 10-31T04:00+01:00"),
        ("30 * * * *", "Europe/Berlin", "2027-10-31T02:00+02:00", "10-31T02:30+02:00 10-31T02:30+01:00"),
        ("0 12 * * *", "Pacific/Apia", "2011-12-29T13:00-10:00", "12-31T00:00+14:00 12-31T12:00+14:00"),
        ("0 0 * * 5-7", "UTC", "2027-01-01T00:00Z", "01-02T00:00+00:00 01-03T00:00+00:00 01-08T00:00+00:00"),
        ("0 0 * * sat-sun", "UTC", "2027-01-02T00:00Z", "01-03T00:00+00:00 01-09T00:00+00:00"),
        ("0 0 1-31 * MON", "UTC", "2027-01-01T00:00Z", "01-02T00:00+00:00"),
        ("0 0 30 2 MON", "UTC", "2027-01-01T00:00Z", "02-01T00:00+00:00"),
        (" @Weekly\n", "UTC", "2027-01-01T00:00Z", "01-03T00:00+00:00"),
    ],
)
def test_known_times(expression: str, key: str, after: str, expected: str) -> None:
    times = due_times(expression, datetime.fromisoformat(after), key, len(expected.split()))
    assert [one.astimezone(ZoneInfo(key)).isoformat(timespec="minutes")[5:] for one in times] == expected.split()


def test_a_match_may_be_decades_away() -> None:
    after = datetime(2080, 1, 1, tzinfo=UTC)
    assert due_times("0 * * 2 MON#5", after, "Europe/London", 1) == [datetime(2112, 2, 29, tzinfo=UTC)]


@pytest.mark.parametrize(
    ("expression", "named"),
    [
        ("", "5 fields"),
        ("0 0 12 * * *", "5 fields"),
        ("@reboot", "5 fields"),
        ("60 * * * *", "the minute"),
        ("1,,2 * * * *", "the minute"),
        ("*/0 * * * *", "the minute"),
        ("*/90 * * * *", "the minute"),
        ("-1 * * * *", "the minute"),
        ("0 24 * * *", "the hour"),
        ("0 22-2 * * *", "the hour"),
        ("0 0 0 * *", "the day of the month"),
        ("0 0 ? * MON", "the day of the month"),
        ("0 0 * JUNE *", "the month"),
        ("0 0 * * 8", "the day of the week"),
        ("0 0 * * 7-1/2", "the day of the week"),
        ("0 0 * * MON#6", "the day of the week"),
        ("0 0 30 2 *", "never matches"),
        ("0 0 31 4,6 *", "never matches"),
        ("0 0 */20 * 1L", "never matches"),
        ("\u0665 * * * *", "ASCII"),
        pytest.param("0," * 300 + "0 * * * *", "at most", id="long"),
    ],
)
def test_a_bad_expression_is_refused_with_its_field(expression: str, named: str) -> None:
    with pytest.raises(ValueError, match=named):
        Cron(expression)
