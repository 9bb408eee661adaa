"""A timer with a ``tzinfo`` argument is the same timer, whichever files the zone's rules came from."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone, tzinfo

import pytest

import replog
from replog.apply.deploys.versions import ZONES_IN_TIMER_NAMES
from replog.service.values.time_zones import from_tzif
from replog.testing import Sandbox
from tests.unit.service.billing import operator
from tests.unit.service.cluster_versions import finalize, unfinalized

from .test_time_zones import packaged

HOUR = timedelta(hours=1)
OFFICE = from_tzif("Office", packaged("Europe/Berlin"))
OFFICE_AFTER_UPDATE = from_tzif("Office", packaged("Asia/Tokyo"))
BRANCH = from_tzif("Branch", packaged("Europe/Berlin"))


@dataclass(frozen=True)
class Meeting:
    zone: tzinfo


class Reminders(replog.Service):
    sent = replog.Table[int, str]()

    @replog.command
    def set(self, meeting: Meeting) -> None:
        self.after(HOUR, self.remind, meeting)

    @replog.command
    def unset(self, meeting: Meeting) -> None:
        self.cancel(self.remind, meeting)

    @replog.command(internal=True)
    def remind(self, meeting: Meeting) -> None:
        self.sent[len(self.sent)] = datetime(2030, 1, 1, tzinfo=UTC).astimezone(meeting.zone).strftime("%z")


def offsets_sent(sandbox):
    sandbox.advance(HOUR)
    return sorted(sandbox.rows(Reminders.sent).values())


@pytest.mark.parametrize(
    ("first", "method", "second", "expected"),
    [
        (OFFICE, Reminders.unset, OFFICE_AFTER_UPDATE, []),
        (OFFICE, Reminders.set, OFFICE_AFTER_UPDATE, ["+0900"]),
        (OFFICE, Reminders.unset, BRANCH, ["+0100"]),
        (timezone(HOUR, "ship"), Reminders.set, timezone(2 * HOUR, "ship"), ["+0100", "+0200"]),
    ],
    ids=["cancelled", "moved", "another name", "fixed offsets"],
)
def test_a_zone_counts_by_its_name(first, method, second, expected):
    sandbox = Sandbox(Reminders())
    sandbox.call(Reminders.set, Meeting(first))
    sandbox.call(method, Meeting(second))
    assert offsets_sent(sandbox) == expected


def test_an_old_slot_tells_zones_apart_by_their_rules():
    sandbox = unfinalized(Reminders(), ZONES_IN_TIMER_NAMES - 1)
    sandbox.call(Reminders.set, Meeting(OFFICE))
    sandbox.call(Reminders.set, Meeting(OFFICE_AFTER_UPDATE))
    assert offsets_sent(sandbox) == ["+0100", "+0900"]


@pytest.mark.parametrize(("method", "expected"), [(Reminders.unset, []), (Reminders.set, ["+0100"])])
def test_the_timer_of_an_old_slot_is_still_found(method, expected):
    sandbox = unfinalized(Reminders(), ZONES_IN_TIMER_NAMES - 1)
    sandbox.call(Reminders.set, Meeting(OFFICE))
    finalize(sandbox, ZONES_IN_TIMER_NAMES)
    sandbox.call(method, Meeting(OFFICE))
    assert offsets_sent(sandbox) == expected


async def test_an_operator_looks_a_timer_up_by_the_zones_name():
    sandbox = Sandbox(Reminders())
    sandbox.call(Reminders.set, Meeting(from_tzif("Europe/Berlin", packaged("Asia/Tokyo"))))
    reader, _ = operator(sandbox)
    found = await reader.look_up_timers("remind", {"meeting": '{"zone": "Europe/Berlin"}'})
    assert [timer.method for timer in found] == ["remind"]
