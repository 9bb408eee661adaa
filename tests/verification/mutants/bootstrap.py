"""Mutants of bootstrap mode and of the defences against a second founding, each with the tests that must catch it."""

from .mutation import Change, Mutant

_KNOWN = "client/core/known_cluster.py"
_CLIENT_TESTS = "tests/unit/client/test_two_clusters.py"
_NODE_TESTS = "tests/unit/bootstrap/test_second_cluster.py"


def _mutant(name: str, path: str, old: str, new: str, tests: str) -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=(tests,))


MUTANTS = (
    _mutant(
        "bootstrap changes the membership without if_version",
        "operations/bootstrap/requests.py",
        "                if_version=change.if_version,\n",
        "",
        "tests/unit/bootstrap/test_requests.py",
    ),
    _mutant(
        "a client follows a redirect into a second cluster",
        "client/dialer.py",
        "if not self._known.includes(welcome):",
        "if False:",
        _CLIENT_TESTS,
    ),
    _mutant(
        "a client accepts a second cluster that has no command yet",
        _KNOWN,
        "return not welcome.version == 1 < self._membership_version",
        "return True",
        _CLIENT_TESTS,
    ),
    _mutant(
        "a new client trusts the first endpoint that answers",
        "client/dialer.py",
        "if survey.refusal:",
        "if False:",
        _CLIENT_TESTS,
    ),
    _mutant(
        "a new client trusts a lone founder while its other endpoints are down",
        _KNOWN,
        "if _is_lone_founder(self._first):",
        "if False:",
        _CLIENT_TESTS,
    ),
    _mutant(
        "a command keeps waiting for a cluster that was founded again",
        "client/io_loop.py",
        "if error.cluster == self.cluster:",
        "if False:",
        _CLIENT_TESTS,
    ),
    _mutant(
        "a second cluster keeps serving beside the first",
        "embedding/runner.py",
        "nursery.start_soon(stop_if_second_cluster, node)",
        "pass",
        _NODE_TESTS,
    ),
)
