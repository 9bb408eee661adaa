"""Slots from before cluster version 17 still obey the list of commands that their leader has logged."""

import msgspec

import replog
from replog.apply.deploys.versions import LOGGED_RESULTS, commands_after
from replog.apply.submission_format import ActivateCluster, FoundCluster, ListCommands

from .test_versions import Replica


class Pair(replog.Service):
    @replog.command
    def put(self) -> None:
        pass

    @replog.command
    def added(self) -> None:
        pass


def test_a_command_that_is_not_listed_fails_until_the_list_ends():
    replica = Replica(Pair(), FoundCluster(LOGGED_RESULTS - 1, 1), ListCommands(((1, ("put",)),), 1, is_from_all=True))
    calls = [msgspec.msgpack.encode((name, {})) for name in ("put", "added")]
    assert replica.slot(replica.commands(*calls))[0].failed == [1]
    replica.slot(ActivateCluster(LOGGED_RESULTS))
    assert replica.slot(replica.commands(*calls))[0].failed == []


def test_an_entry_that_was_checked_against_another_membership_adds_nothing():
    entry = ListCommands(((1, ("added", "put")),), 1, is_from_all=True)
    assert commands_after(entry, ((1, ("gone", "put")),), 1) == entry.table
    assert commands_after(entry, ((1, ("gone", "put")),), 2) == ((1, ("put",)),)
    listed = ((1, ("put",)), (2, ("added", "put")), (3, ("added", "gone", "put")))
    assert commands_after(entry, listed, 2) == ((1, ("put",)), (2, ("added", "put")))
