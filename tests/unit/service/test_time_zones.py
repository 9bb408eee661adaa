"""A ``tzinfo`` argument carries its rules, which give the results of ``zoneinfo`` without the replica's files."""

from __future__ import annotations

import copy
import io
import zoneinfo
from collections.abc import Iterator
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from importlib import resources
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import attrs
import pytest

import replog
from replog.apply.deploys.versions import NODE_TIME_ZONES
from replog.service.tools.json import json_form
from replog.service.values import time_zones
from replog.service.values.time_zones import ZONE, TimeZone, from_tzif, with_rules
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import finalize, unfinalized

UNUSUAL_ZONES = (
    "Europe/Berlin",
    "America/New_York",
    "America/Santiago",  # changes at 24:00
    "America/Havana",  # repeats the hour after midnight
    "America/Nuuk",  # changes at -1:00
    "Asia/Jerusalem",  # changes at 26:00
    "Australia/Lord_Howe",  # changes by 30 minutes
    "Europe/Dublin",  # its standard time is in summer
    "Africa/Casablanca",  # lists transitions for decades ahead
    "Antarctica/Troll",  # changes by two hours
    "Pacific/Apia",  # skipped a day in 2011
    "Asia/Kathmandu",
    "UTC",
)


def packaged(key: str) -> bytes:
    """Return a zone's file from ``tzdata``. It lists fewer transitions than most hosts' files, and uses its rule."""
    return resources.files("tzdata").joinpath(f"zoneinfo/{key}").read_bytes()


def transitions(zone: TimeZone, *years: int) -> Iterator[datetime]:
    """Yield the start of each year, and the transitions in it."""
    for year in years:
        time_s = int(datetime(year, 1, 1, tzinfo=UTC).timestamp())
        while time_s < datetime(year + 1, 1, 1, tzinfo=UTC).timestamp():
            yield datetime.fromtimestamp(time_s, UTC)
            time_s = zone.period_at(time_s).end_s


@pytest.mark.slow
@pytest.mark.parametrize("key", UNUSUAL_ZONES)
@pytest.mark.parametrize("source", ["host", "tzdata"])
def test_the_rules_agree_with_zoneinfo_around_each_transition(key: str, source: str) -> None:
    expected = ZoneInfo(key) if source == "host" else ZoneInfo.from_file(io.BytesIO(packaged(key)))
    zone = ZONE.structure(ZONE.unstructure(expected if source == "host" else from_tzif(key, packaged(key))))
    for transition in transitions(zone, 1975, 2011, 2026, 2037, 2038, 2100, 2400):
        for seconds in (-(10**7), -3601, -1, 0, 1799, 1800, 3599, 3600, 7200, 10**7):
            moment = transition + timedelta(seconds=seconds)
            ours, theirs = moment.astimezone(zone), moment.astimezone(expected)
            assert (ours.isoformat(), ours.fold, ours.tzname()) == (theirs.isoformat(), theirs.fold, theirs.tzname())
            for fold in (0, 1):
                wall = (transition.astimezone(expected) + timedelta(seconds=-seconds)).replace(fold=fold)
                assert wall.replace(tzinfo=zone).utcoffset() == wall.utcoffset()


@pytest.mark.parametrize(
    ("rule", "moment", "hours"),
    [
        ("A0B,J60/0,J300", "2028-02-29T23:59Z", 0),
        ("A0B,J60/0,J300", "2028-03-01T00:00Z", 1),
        ("A0B,59/0,300", "2028-02-28T23:59Z", 0),
        ("A0B,59/0,300", "2028-02-29T00:00Z", 1),
        ("A0B,0/0,J365/25", "2030-01-01T00:00Z", 1),
        ("A0B,0/0,J365/25", "2030-12-31T23:59Z", 1),
    ],
)
def test_a_rule_can_count_the_days_of_the_year(rule: str, moment: str, hours: int) -> None:
    zone = TimeZone("test", (), (0,), ("A",), rule)
    assert datetime.fromisoformat(moment).astimezone(zone).utcoffset() == timedelta(hours=hours)


@pytest.mark.parametrize(
    "plain",
    [
        ["key", [2, 1], [0, 0, 0], ["", "", ""], ""],
        ["key", [1], [0], [""], ""],
        ["key", [], [86_400], [""], ""],
        ["key", [], [0], [""], "A24"],
        ["key", [], [0], [""], "A0B,M13.1.0,M1.1.0"],
    ],
    ids=str,
)
def test_malformed_rules_are_refused(plain: list[Any]) -> None:
    with pytest.raises(ValueError, match=r"must|is not"):
        ZONE.structure(plain)


class Offices(replog.Service):
    zones = replog.Table[str, tzinfo]()

    @replog.command
    def add(self, name: str, zone: tzinfo) -> None:
        self.zones[name] = zone

    @replog.command
    def add_from_the_host(self) -> None:
        self.zones["here"] = ZoneInfo.no_cache("Europe/Berlin")  # reads a file even if an earlier test has loaded it

    @replog.query
    def head_office(self) -> tzinfo:
        return ZoneInfo("Asia/Tokyo")

    @replog.command
    def opens(self, name: str) -> datetime:
        today = self.now.astimezone(self.zones[name]).date()
        return datetime.combine(today, time(9), self.zones[name])


def test_a_command_uses_the_zone_that_the_caller_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    sandbox = Sandbox(Offices(), now=datetime(2050, 7, 1, 23, tzinfo=UTC))
    sandbox.call(Offices.add, "berlin", ZoneInfo("Europe/Berlin"))
    sandbox.call(Offices.add, "ship", timezone(timedelta(hours=-3)))
    monkeypatch.delattr(time_zones, "read_tzif")
    sandbox.restart()
    assert sandbox.call(Offices.opens, "berlin").isoformat() == "2050-07-02T09:00:00+02:00"
    assert sandbox.call(Offices.opens, "ship").isoformat() == "2050-07-01T09:00:00-03:00"


def test_a_host_without_zone_files_reads_the_package_tzdata(monkeypatch: pytest.MonkeyPatch) -> None:
    berlin = ZoneInfo("Europe/Berlin")
    monkeypatch.setattr(zoneinfo, "TZPATH", ())
    zone = with_rules(berlin)
    assert {zone, copy.deepcopy(zone)} == {from_tzif("Europe/Berlin", packaged("Europe/Berlin"))}


def test_a_command_stores_the_rules_from_the_leaders_files(monkeypatch: pytest.MonkeyPatch) -> None:
    sandbox = Sandbox(Offices(), now=datetime(2050, 7, 1, 23, tzinfo=UTC))
    sandbox.call(Offices.add_from_the_host)
    monkeypatch.delattr(time_zones, "read_tzif")
    sandbox.restart()
    assert sandbox.call(Offices.opens, "here").isoformat() == "2050-07-02T09:00:00+02:00"


def test_a_slot_that_every_replica_runs_stores_no_zone_from_their_files() -> None:
    sandbox = unfinalized(Offices(), NODE_TIME_ZONES - 1)
    with pytest.raises(replog.CommandFailed, match="this node's files"):
        sandbox.call(Offices.add_from_the_host)
    assert str(sandbox.call(Offices.head_office)) == "Asia/Tokyo"
    finalize(sandbox, NODE_TIME_ZONES)
    sandbox.call(Offices.add_from_the_host)


def test_a_zone_that_is_a_default_is_stored_with_its_rules() -> None:
    @attrs.frozen
    class Office:
        zone: tzinfo = ZoneInfo("Europe/Berlin")  # noqa: RUF009

    class Defaulted(replog.Service):
        offices = replog.Table[str, Office]()

        @replog.command
        def add(self, zone: tzinfo = ZoneInfo("Asia/Tokyo")) -> list[Office]:  # noqa: B008
            self.offices["default"], self.offices["given"] = Office(), Office(zone)
            return list(self.offices.values())

    sandbox = Sandbox(Defaulted())
    offices = sandbox.call(Defaulted.add)
    assert [datetime(2030, 7, 1, tzinfo=one.zone).utcoffset() for one in offices] == [
        timedelta(hours=2),
        timedelta(hours=9),
    ]
    assert any(b"CET-1CEST" in value for _, value in sandbox._store.scan(b"", None))


def test_the_caller_refuses_a_zone_whose_rules_it_cannot_send() -> None:
    sandbox = Sandbox(Offices())
    with pytest.raises(TypeError, match="zone must be a zoneinfo"):
        sandbox.call(Offices.add, "name", "Mars/Olympus")
    with pytest.raises(ValueError, match=r"zone comes from ZoneInfo\.from_file"):
        sandbox.call(Offices.add, "name", ZoneInfo.from_file(io.BytesIO(packaged("Asia/Tokyo")), key="Europe/Berlin"))


def test_a_name_in_json_has_the_rules_that_the_files_have_now(tmp_path: Path) -> None:
    before = zoneinfo.TZPATH
    zoneinfo.reset_tzpath([tmp_path / "zones"])
    try:
        (tmp_path / "zones").mkdir()
        (tmp_path / "Outside").write_bytes(packaged("UTC"))
        for name in ("Office", "../Outside", str(tmp_path / "Outside")):
            with pytest.raises(json_form.JsonError):
                json_form.from_json(ZONE, name)
        for key in ("Europe/Berlin", "Asia/Kathmandu"):
            (tmp_path / "zones/Office").write_bytes(packaged(key))
            assert json_form.from_json(ZONE, "Office") == from_tzif("Office", packaged(key))
    finally:
        zoneinfo.reset_tzpath(before)
