"""Known bugs in negotiating, finalizing and activating versions, and in migrations."""

from .mutation import Change, Mutant

GATE = "apply/deploys/version_gate.py"
UPGRADES = "node/deploys/upgrades.py"
REQUESTS = "node/deploys/upgrade_requests.py"
PROFILE = "wire/version_negotiation.py"

APPLIER_TESTS = ("tests/unit/apply/test_versions.py",)
DRIVER_TESTS = ("tests/unit/node/deploys/test_upgrades.py",)
NODE_TESTS = ("tests/unit/node/test_upgrades.py",)
RAISE_TESTS = ("tests/unit/node/deploys/test_version_raise.py",)
PROFILE_TESTS = ("tests/unit/wire/test_version_negotiation.py",)


def _mutant(name: str, path: str, old: str, new: str, tests: tuple[str, ...]) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=tests)


MUTANTS = (
    _mutant(
        "a flush stores the release's newest cluster version instead of the prepared one",
        "apply/applier.py",
        "version = self._gate.local.prepared\n",
        "version = LOGGED_RESULTS\n",
        APPLIER_TESTS,
    ),
    _mutant(
        "a restore drops the state's cluster version",
        "apply/metadata.py",
        ", before.apply_version)",
        ")",
        APPLIER_TESTS,
    ),
    _mutant("a FoundCluster entry takes effect after the first batch", GATE, "run.is_first and ", "", APPLIER_TESTS),
    _mutant(
        "a prepared version counts as durable although the flush began before it",
        GATE,
        "durable=version, durable_aborts=aborts)",
        "durable_aborts=aborts)\n        self.local = replace(self.local, durable=self.local.prepared)",
        APPLIER_TESTS,
    ),
    _mutant(
        "the digest omits a version change",
        GATE,
        "run.sink.note(",
        "max(0, 0) and run.sink.note(",
        APPLIER_TESTS,
    ),
    _mutant(
        "an activation ignores a change of membership",
        GATE,
        "case ActivateMachine() | BeginActivation() if entry.membership_version",
        "case BeginActivation() if entry.membership_version",
        APPLIER_TESTS,
    ),
    _mutant(
        "a machine version can decrease", GATE, "or version <= versions.machine:", "or version == 0:", APPLIER_TESTS
    ),
    _mutant(
        "a repeated migration step runs again",
        GATE,
        "(version, step) != (before.newest_machine, progress.steps)",
        "version != before.newest_machine",
        APPLIER_TESTS,
    ),
    _mutant(
        "a migration continues after a failed step",
        GATE,
        " or (progress.is_stopped and not progress.is_build):",
        ":",
        APPLIER_TESTS,
    ),
    _mutant(
        "code that is too old applies the activation", GATE, "        self.check(run.slot, after)\n", "", APPLIER_TESTS
    ),
    _mutant(
        "code may drop a machine version while its rows are still being migrated",
        GATE,
        "versions.oldest_machine < self.local",
        "versions.machine < self.local",
        APPLIER_TESTS,
    ),
    _mutant(
        "a restart forgets the machine version",
        GATE,
        "        loop.state.follow(self.versions)\n",
        "        loop.state.follow(replace(self.versions, machine=1))\n",
        APPLIER_TESTS,
    ),
    _mutant(
        "a node prepared for the new cluster version accepts the previous release",
        PROFILE,
        "self.cluster_version, self.prepared_version)",
        "self.cluster_version)",
        PROFILE_TESTS,
    ),
    _mutant(
        "the leader remembers the profile of a disconnected member",
        UPGRADES,
        "self.profiles.pop(peer, None)",
        "pass",
        DRIVER_TESTS,
    ),
    _mutant(
        "commands run before a new cluster has its versions",
        "node/clients/submission_queue.py",
        "0 if is_version_due() else self._round_cost",
        "self._round_cost",
        DRIVER_TESTS,
    ),
    _mutant(
        "commands run before the leader has raised an older cluster",
        "node/driver/client_dispatcher.py",
        "upgrades.is_version_due",
        "upgrades.is_founding",
        RAISE_TESTS,
    ),
    _mutant(
        "a follower holds reads under a leader that does not raise the version",
        UPGRADES,
        "            return self.is_founding()\n",
        "            return self.is_version_due()\n",
        RAISE_TESTS,
    ),
    _mutant(
        "a leader answers reads before it has raised the version",
        UPGRADES,
        "return self.is_version_due() or ",
        "return self.is_founding() or ",
        RAISE_TESTS,
    ),
    _mutant(
        "a cluster is founded at a version that a connected voter lacks",
        UPGRADES,
        "self._founding_version, profile.founding_version, profile.cluster_max)",
        "self._founding_version, NEWEST_CLUSTER_VERSION)",
        DRIVER_TESTS,
    ),
    _mutant(
        "an activation ignores learners",
        REQUESTS,
        "sorted(membership.full_replicas))\n        if reason := _lacking",
        "sorted(membership.states))\n        if reason := _lacking",
        NODE_TESTS,
    ),
    _mutant(
        "a node prepared for the new cluster version stays connected to the previous release",
        "node/runtime/incoming_message_handler.py",
        "decision.release_refusal(peer, link.profile) or ",
        "",
        NODE_TESTS,
    ),
)
