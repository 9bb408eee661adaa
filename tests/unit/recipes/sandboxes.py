"""Sandboxes in situations that the public one cannot create."""

from datetime import timedelta
from unittest import mock

from replog import testing
from replog.apply.deploys.versions import CLUSTER_VERSION_10, CLUSTER_VERSION_11
from replog.apply.metadata import begin_new_timeline
from replog.apply.submission_format import ActivateCluster, CloseSession
from replog.state_machine import StateMachine
from replog.testing import Sandbox


def unfinalized(machine: StateMachine) -> Sandbox:
    """Return a sandbox with the cluster version of the previous release."""
    with mock.patch.object(testing, "NEWEST_CLUSTER_VERSION", CLUSTER_VERSION_10):
        return Sandbox(machine)


def finalize(sandbox: Sandbox) -> None:
    """Do what ``replog upgrade finalize`` does."""
    sandbox._apply(ActivateCluster(CLUSTER_VERSION_11))


def restore(sandbox: Sandbox, *, after: timedelta = timedelta(0)) -> None:
    """Treat the sandbox's state as a backup, and start a new cluster from it."""
    sandbox._apply(CloseSession(sandbox._session, testing._SESSION_KEY))  # a restore ends the old sessions
    sandbox.restart()
    begin_new_timeline(sandbox._store, bytes(16))
    sandbox._start(sandbox._observed.machine)
    outage(sandbox, after)
    if sandbox._applier.has_logged_code:
        sandbox._apply()  # such a cluster's first batch is empty (L2)


def outage(sandbox: Sandbox, duration: timedelta) -> None:
    """Let time pass without a slot, so that timers become overdue."""
    sandbox._time_ms += duration // timedelta(milliseconds=1)
