"""Chooses what a simulated node runs at each start: the previous release of replog or this one, and a range of
versions.

An earlier release is modelled as today's code with a lower newest cluster version, the one at which the cluster was
founded. So it announces that version, leads without raising it, and stops at the slot that does. A release before
cluster version 17 has no connection to today's. It logs no digest certificates, and reveals its results at once.

A narrower range of state machine versions stands for older or newer application code. A node that refuses to run is
started again with the newest release and the full range, as an operator would do after reading the error.

The model of an earlier release has no file ``revealed``.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Final

from replog.apply.deploys import version_gate
from replog.apply.deploys.versions import BASE_CLUSTER_VERSION, NEWEST_CLUSTER_VERSION, Records, read_versions
from replog.apply.metadata import read_meta
from replog.node.deploys import upgrades
from replog.service.service import Service
from replog.state_machine import StateMachine, version_range

from .options import HostOptions

PREVIOUS_RELEASE: Final = "0.14.0"
_NEWEST: Final = "NEWEST_CLUSTER_VERSION"


def _set_newest(version: int) -> None:
    for module in (upgrades, version_gate):
        setattr(module, _NEWEST, version)


class VersionSelection:
    """The release of replog and the range of state machine versions that one simulated node runs."""

    def __init__(self, options: HostOptions, random: Random) -> None:
        self._options = options
        self._random = random
        self.is_previous = False
        """Whether the node runs the earlier release of replog that has founded the cluster."""
        self.machine_range = (1, 1)
        """The ``min_version`` and the ``version`` of the node's state machine."""
        self._declared = self.machine_range
        self.has_refused = False
        """Whether the last run stopped because its code lacked the version in force."""
        self._is_first_start = True

    @property
    def is_outdated(self) -> bool:
        """Whether this node runs the previous release, or lacks the newest state machine version."""
        return self.is_previous or self.machine_range[1] < self._declared[1]

    @property
    def is_refused_by_today(self) -> bool:
        """Whether this node stands for a release before the previous one, whose cluster must stop for the upgrade."""
        return self.is_previous and self._options.founding_version < NEWEST_CLUSTER_VERSION - 1

    @property
    def is_complete(self) -> bool:
        """Whether the node has every version that the state machine declares."""
        return self.machine_range == self._declared

    @contextmanager
    def in_force(self) -> Iterator[None]:
        """Give the production code this node's newest cluster version, while the node starts or takes a turn."""
        before = vars(upgrades)[_NEWEST]
        _set_newest(self._options.founding_version if self.is_previous else NEWEST_CLUSTER_VERSION)
        try:
            yield
        finally:
            _set_newest(before)

    def choose(self, machine: StateMachine, store: Records, *, is_founder: bool) -> None:
        """Choose the release of replog and the machine versions for this node's next start, as in a rolling upgrade.

        The first start uses the oldest ones, and later starts choose at random. A service keeps the oldest until its
        cluster is founded, because a cluster that is founded at the newest version never migrates.

        Args:
            is_founder: Whether the node has been a member from the start. Only those ever ran the previous release.
        """
        options = self._options
        random = self._random
        oldest, newest = self.machine_range = self._declared = version_range(machine)
        is_first_start, self._is_first_start = self._is_first_start, False
        has_refused, self.has_refused = self.has_refused, False
        self.is_previous = False
        if has_refused or not options.rollback_rate:
            return
        is_unfounded_service = isinstance(machine, Service) and read_versions(store).cluster == BASE_CLUSTER_VERSION
        if is_first_start or is_unfounded_service or random.random() < options.rollback_rate:
            can_open = is_founder and read_meta(store).apply_version <= options.founding_version
            self.is_previous = can_open and options.founding_version < NEWEST_CLUSTER_VERSION
            self.machine_range = oldest, oldest
        elif read_versions(store).machine == newest or random.random() < options.rollback_rate:
            self.machine_range = random.choice((oldest, newest)), newest
