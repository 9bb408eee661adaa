"""Today's code replays a log that a release wrote, and computes that release's digests and replies in every slot.

Library code that runs inside ``apply`` may change a result only under a newer cluster version. If a test here fails,
keep the old behaviour for the older versions. ``programs/*_log.py`` have the calls.
"""

import json
import lzma
from collections.abc import Collection
from typing import Any

import pytest

from replog.apply.applier import Applier
from replog.paxos.ballot import Slot
from replog.storage.state.memory_store import MemoryStateStore

from .fixtures import log_path
from .programs import catalog, events
from .programs.client_replies import replies_in
from .releases import RELEASES, Release

NEWEST = {"catalog": (catalog.CatalogV3, 3), "events": (events.EventsV2, 2)}
OLDEST_AND_NEWEST = (next(one for one in RELEASES if one.services), RELEASES[-1])


def each_log(unmarked: Collection[Release], mark: pytest.MarkDecorator) -> pytest.MarkDecorator:
    """Run a test on each recorded log, and give the other releases' cases ``mark``."""
    cases = [
        pytest.param(one, service, id=f"{one.commit}-{service}", marks=() if one in unmarked else mark)
        for one in RELEASES
        for service in one.services
    ]
    return pytest.mark.parametrize(("release", "service"), cases)


def slots_of(release: Release, service: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in lzma.decompress(log_path(release.commit, service).read_bytes()).splitlines()]


def apply_and_compare(applier: Applier, slot: dict[str, Any]) -> None:
    number = Slot(applier.applied_through + 1)
    replies = replies_in(applier.apply(number, bytes.fromhex(slot["value"])))
    assert readable(replies) == readable(slot["replies"]), f"slot {number} ({slot['label']}) has other replies"
    assert applier.digest.hex() == slot["digest"], f"slot {number} ({slot['label']}) has other writes or timers"


def readable(replies: list[str | None]) -> list[bytes | str]:
    return ["failed" if reply is None else bytes.fromhex(reply) for reply in replies]


@pytest.mark.slow
@each_log(OLDEST_AND_NEWEST, pytest.mark.long)
def test_a_replica_that_restarts_after_every_slot_computes_the_same_results(release: Release, service: str) -> None:
    """The replica runs the version of the service that was deployed at each slot."""
    store = MemoryStateStore()
    for slot in slots_of(release, service):
        applier = Applier((vars(catalog) | vars(events))[slot["machine"]](), store)
        apply_and_compare(applier, slot)
        assert applier.begin_flush()
        applier.flush()
        applier.end_flush()
    assert (applier.versions.cluster, applier.versions.machine) == (release.cluster_version, NEWEST[service][1])


@each_log(RELEASES[-1:], pytest.mark.slow)
def test_a_replica_with_the_newest_version_of_the_service_computes_the_same_results(
    release: Release, service: str
) -> None:
    machine, version = NEWEST[service]
    applier = Applier(machine(), MemoryStateStore())
    for slot in slots_of(release, service):
        apply_and_compare(applier, slot)
    assert (applier.versions.machine, applier.versions.migration, applier.violations()) == (version, None, [])
