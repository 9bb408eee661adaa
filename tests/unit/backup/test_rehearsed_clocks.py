"""``replog upgrade rehearse`` compares the commands that read the wall clock, whatever time zone their leader had."""

import hashlib
import os
import random
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest
import time_machine

import replog
from replog.operations.backup.upgrade_rehearsal import Rehearsal, rehearse

from .billing import Log, call
from .sample_backups import MADE_AT_MS

type Rehearse = Callable[..., Rehearsal]


@dataclass(frozen=True)
class Ticket:
    cents: int
    made_at: datetime
    expires_at: datetime


class Tickets(replog.Service):
    tickets = replog.Table[tuple[str, uuid.UUID], Ticket]()
    by_expiry = tickets.index(lambda ticket: ticket.expires_at)
    local = replog.Table[int, tuple[int, datetime]]()
    values = replog.Table[str, Any]()
    events = replog.Table[int, str]()
    CENTS = 100
    OWNER = "ann"
    LIFETIME = timedelta(minutes=15)
    DELAY = timedelta(hours=1)

    @replog.command
    def issue(self) -> None:
        now = datetime.now(UTC)
        self.tickets[self.OWNER, uuid.uuid4()] = Ticket(self.CENTS, now, now + self.LIFETIME)

    @replog.command
    def issue_locally(self) -> None:
        self.local[0] = self.CENTS, datetime.now()

    @replog.command
    def remind(self) -> None:
        self.at(datetime.now(UTC) + self.DELAY, self.keep, str(time.time_ns()))

    @replog.command
    def keep(self, name: str) -> None:
        self.values[name] = VALUES[name]()

    @replog.command
    def log_twice(self) -> None:
        self.events[time.time_ns()] = "begin"
        self.events[time.time_ns()] = "end"

    @replog.command
    def bid(self, end: datetime) -> tuple[uuid.UUID, float]:
        left = end - datetime.now(UTC)
        if left < timedelta():
            raise replog.Rejected("closed")
        return uuid.uuid4(), left.total_seconds()


UNIVERSAL: dict[str, Callable[[], Any]] = {
    "now": lambda: datetime.now(UTC),
    "second": lambda: datetime.now(UTC).second,
    "text": lambda: datetime.now(UTC).strftime("%b %d %H:%M:%S"),
    "countdown": lambda: 2e9 - time.time(),
    "hash": lambda: hashlib.sha256(b"%d" % time.time()).hexdigest(),
    "uuid7": uuid.uuid7,
}
LOCAL: dict[str, Callable[[], Any]] = {
    "naive": datetime.now,
    "today": date.today,
    "hour": lambda: time.strftime("%H:%M:%S"),
    "zone": lambda: time.strftime("%Z"),
    "office": lambda: datetime.now().hour == 3,
    "epoch": lambda: datetime.fromtimestamp(0),
}
VALUES = UNIVERSAL | LOCAL
ISSUE = call(Tickets.issue)
ISSUE_LOCALLY = call(Tickets.issue_locally)
REMIND = call(Tickets.remind)
ZONES = ["UTC0", "FAR-14", "IST-5:30", "PKT-5", "PST8", "AOE12"]


@pytest.fixture
def rehearsed(new_log: Callable[..., Log], monkeypatch: pytest.MonkeyPatch) -> Iterator[Rehearse]:
    """Return a function that logs batches on a leader in ``zone``, and rehearses them in UTC."""

    def set_zone(zone: str) -> None:
        monkeypatch.setenv("TZ", zone)
        time.tzset()

    def run(machine: Tickets, *batches: list[bytes], zone: str = "UTC0", late_s: float = 0.004) -> Rehearsal:
        log = new_log(Tickets())
        log.save()
        set_zone(zone)
        for batch in batches:
            log.submit_on_time(*batch, late_s=late_s)
        log.close_segment()
        set_zone("UTC0")
        return rehearse(log.backup, log.archive, machine)

    yield run
    monkeypatch.undo()
    time.tzset()


def changed(**constants: object) -> Tickets:
    """Return a build with other constants."""
    machine: Tickets = type("Changed", (Tickets,), constants)()
    return machine


@pytest.mark.parametrize(
    ("constants", "payload", "field"),
    [
        ({"CENTS": 101}, ISSUE, "tickets[].cents"),
        ({"OWNER": "bob"}, ISSUE, "tickets[]"),
        ({"LIFETIME": timedelta(minutes=17)}, ISSUE, "tickets[].expires_at"),
        ({"LIFETIME": timedelta(minutes=13)}, ISSUE, "tickets[].expires_at"),
        ({"DELAY": timedelta(hours=2)}, REMIND, "timers"),
        ({"CENTS": 101}, ISSUE_LOCALLY, "local[]"),
    ],
    ids=["amount", "key", "longer", "shorter", "timer", "local"],
)
@pytest.mark.parametrize("zone", ["UTC0", pytest.param("IST-5:30", marks=pytest.mark.slow)])
def test_a_wrong_build_fails_beside_the_clock(
    rehearsed: Rehearse, constants: dict[str, object], payload: bytes, field: str, zone: str
) -> None:
    difference = rehearsed(changed(**constants), [payload], zone=zone).difference
    assert difference is not None
    assert field in difference.fields


def test_the_fields_that_vary_are_named(rehearsed: Rehearse) -> None:
    result = rehearsed(Tickets(), [ISSUE], zone="PST8")
    assert result.verdict == "SAME"
    assert {"tickets[].made_at", "tickets[].expires_at"} <= set(result.varying["issue"])
    assert "tickets[].cents" not in result.varying["issue"]


def test_a_duration_may_have_been_longer_on_the_leader(rehearsed: Rehearse) -> None:
    """The log has 100, and a run of ordinary speed measures 0."""

    class Measuring(Tickets):
        def issue_locally(self) -> None:
            began_s = time.time()
            whole_seconds = int(time.time() - began_s)
            self.local[0] = 1000 * whole_seconds, datetime.now()

    assert rehearsed(Measuring(), [ISSUE_LOCALLY]).verdict == "SAME"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_universal_time_is_the_same_in_every_zone(rehearsed: Rehearse, seed: int) -> None:
    draw = random.Random(seed)
    payloads = [ISSUE, REMIND, REMIND, call(Tickets.log_twice), *(call(Tickets.keep, name) for name in UNIVERSAL)]
    batches = [draw.sample(payloads, len(payloads)) for _ in range(2)]
    result = rehearsed(Tickets(), *batches, zone=ZONES[2 * seed], late_s=draw.uniform(-20, 20))
    assert (result.verdict, result.inconclusive) == ("SAME", {})


@pytest.mark.slow
@pytest.mark.parametrize("zone", ZONES)
def test_local_time_is_inconclusive_in_another_zone(rehearsed: Rehearse, zone: str) -> None:
    result = rehearsed(Tickets(), [call(Tickets.keep, name) for name in LOCAL], zone=zone)
    assert result.verdict == ("SAME" if zone == "UTC0" else "INCONCLUSIVE")


def test_a_deadline_may_fall_between_log_time_and_the_leaders_clock(rehearsed: Rehearse) -> None:
    log_time = datetime.fromtimestamp(MADE_AT_MS / 1000 + 2, UTC)
    bids = [call(Tickets.bid, log_time + timedelta(seconds=left_s)) for left_s in (-40, -1, 0.002, 1, 58)]
    assert rehearsed(Tickets(), bids).difference is None


def test_the_clock_and_the_zone_are_restored(rehearsed: Rehearse) -> None:
    assert rehearsed(changed(CENTS=1), [ISSUE]).verdict == "DIFFERENT"
    assert (os.environ["TZ"], time.timezone, time_machine.escape_hatch.is_travelling()) == ("UTC0", 0, False)
