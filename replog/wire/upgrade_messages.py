"""The requests of ``replog upgrade``, and their reply. They need wire version 3.

Each request is idempotent. The client repeats it until the reply is final. Each repetition checks the members again,
and makes the current leader propose the next log entry if one is due.
"""

import enum

import msgspec

from .version_negotiation import Version


class UpgradeAction(enum.StrEnum):
    """What an ``UpgradeRequest`` asks for."""

    ACTIVATE = "activate"
    DRY_RUN = "dry_run"
    """Try the version on the stored data."""
    ABORT = "abort"
    """Undo the preparation that is running or has stopped, whichever version it is for."""
    ABORT_DRY_RUN = "abort_dry_run"
    """Undo a dry run that release 0.4 has logged. It is refused if another operator's activation is running."""
    REINDEX = "reindex"
    """Correct the index entries of a service that do not match their rows."""


class UpgradeRequest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=70):
    """Asks the leader to put a version in force. Other nodes reply with ``NotLeader``.

    Attributes:
        machine_version: The state machine version to activate, or 0 for the leader's newest cluster version.
        resume_after: Resume a paused migration if exactly this many of its steps have failed.
        aborts: The ``aborts`` of the reply that accepted this request first. The leader refuses the request if another
            operator has aborted the activation since. Otherwise the next repetition would start it again.
        reindexes: Likewise, the ``reindexes`` of that reply. The request is done once a later reindex has ended.
    """

    request: int
    machine_version: Version = 0
    resume_after: Version = 0
    action: UpgradeAction = UpgradeAction.ACTIVATE
    aborts: Version | None = None
    reindexes: Version | None = None


class UpgradeState(enum.StrEnum):
    """The progress of a request to activate a cluster or state machine version, as the leader reports it."""

    WAITING = "waiting"
    """The leader cannot check the request yet, and has proposed nothing."""
    PROPOSED = "proposed"
    """The leader is trying the version or has proposed a log entry, and the version is not in force yet."""
    MIGRATING = "migrating"
    """The version is in force, and its rows are being migrated."""
    PAUSED = "paused"
    """A step of the version's migration has failed, or a dry run has found a problem."""
    PASSED = "passed"
    """A dry run has found no problem. Only a request for a dry run gets this reply."""
    DONE = "done"
    UNREACHED = "unreached"
    """The request is refused because a member is not connected to the leader."""
    REFUSED = "refused"


class UpgradeAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=71):
    """The leader's reply to ``UpgradeRequest``.

    Attributes:
        reason: Why the request is not done, and what to do.
        cluster_version, machine_version: The versions in force.
        failures: How many steps of the unfinished migration have failed.
        aborts: How many aborts have finished in this cluster.
        reindexes: How often a reindex has begun in this cluster.
        warning: What the trial of the version has found that does not keep it from being activated.
    """

    request: int
    state: UpgradeState
    reason: str = ""
    cluster_version: Version = 0
    machine_version: Version = 0
    failures: Version = 0
    aborts: Version = 0
    reindexes: Version = 0
    warning: str = ""
