"""The client's list of endpoints: the configured ones and those learned from nodes."""

import random

from replog.client.core.endpoints import Endpoints
from replog.client.options import ClientOptions


def endpoints() -> Endpoints:
    return Endpoints(["a:1", "b:1"], ClientOptions(), random.Random(1))


def test_a_newer_membership_replaces_the_learned_addresses() -> None:
    """A newer membership replaces the learned addresses, and the configured ones stay.

    A long-lived client therefore does not keep trying former members.
    """
    found = endpoints()
    found.learn(["b:1", "c:1"], 1)
    found.note_failure("c:1", "is gone", 0.0)
    found.learn(["d:1"], 1)
    assert found.addresses == ["a:1", "b:1", "c:1", "d:1"]
    found.learn(["d:1", "e:1", "no address"], 3)
    assert found.addresses == ["a:1", "b:1", "d:1", "e:1"]
    assert "is gone" not in found.situation()


def test_a_node_without_a_leader_counts_as_reachable_until_it_fails() -> None:
    found = endpoints()
    found.note_failure("b:1", "timed out", 0.0)
    found.note_answer("a:1")
    found.note_problem("a:1", "knows no leader")
    assert found.situation().startswith("1 of 2")
    assert found.situation().endswith("Not reachable: b:1 (timed out). a:1 knows no leader.")
    found.note_failure("a:1", "timed out", 1.0)
    assert found.situation().startswith("0 of 2")


def test_an_older_membership_is_ignored() -> None:
    """The client ignores an older membership. The node that reports it may itself have been removed."""
    found = endpoints()
    found.learn(["d:1"], 3)
    found.learn(["c:1"], 2)
    assert found.addresses == ["a:1", "b:1", "d:1"]
