"""Version negotiation between two profiles."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
from msgspec.structs import replace

from replog.wire.version_negotiation import (
    BASE_PROFILE,
    CLIENT_PROFILE,
    RELEASE,
    Profile,
    allows_mixed_python,
    peer_refusal,
    wire_refusal,
    wire_version,
)

UPGRADED = replace(CLIENT_PROFILE, cluster_max=10)
PREPARED = replace(UPGRADED, prepared_version=10)
FINALIZED = replace(UPGRADED, cluster_version=10)
FORMATTED = replace(UPGRADED, cluster_version=0, founding_version=10)
JOINING = replace(UPGRADED, cluster_version=0)
LATER = Profile("0.9.0", wire_min=8, wire_max=9, cluster_min=11, cluster_max=12)


def test_the_release_constant_matches_the_package_version() -> None:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    assert project["version"] == RELEASE


def test_the_newest_common_wire_version_is_negotiated() -> None:
    assert [wire_version(CLIENT_PROFILE, other) for other in (BASE_PROFILE, replace(LATER, wire_min=3))] == [2, 6]


def test_a_wire_version_mismatch_names_both_releases() -> None:
    for refusal in (wire_refusal("a", UPGRADED, "b", LATER), wire_refusal("b", LATER, "a", UPGRADED)):
        assert RELEASE in refusal
        assert "0.9.0" in refusal
        assert refusal.endswith("upgrade a")


@pytest.mark.parametrize(
    ("own", "is_refused"), [(UPGRADED, False), (FORMATTED, False), (PREPARED, True), (FINALIZED, True)]
)
def test_the_previous_release_is_refused_once_finalization_begins(own: Profile, is_refused: bool) -> None:
    for refusal in (peer_refusal("n1", own, "n2", BASE_PROFILE), peer_refusal("n2", BASE_PROFILE, "n1", own)):
        assert bool(refusal) == is_refused
        assert not refusal or (RELEASE in refusal and "0.1.0" in refusal and refusal.endswith("upgrade n2"))
    assert not peer_refusal("n1", own, "n2", JOINING)


def test_a_peer_without_a_common_cluster_version_is_refused() -> None:
    assert "upgrade n1" in peer_refusal("n1", FINALIZED, "n2", replace(LATER, wire_min=3))


@pytest.mark.parametrize(
    ("one", "other", "is_allowed"),
    [
        (FINALIZED, UPGRADED, True),
        (FINALIZED, JOINING, True),
        (FORMATTED, FORMATTED, True),
        (FORMATTED, UPGRADED, False),
        (FORMATTED, JOINING, False),
        (PREPARED, PREPARED, False),
    ],
)
def test_python_versions_mix_only_at_the_new_cluster_version(one: Profile, other: Profile, is_allowed: bool) -> None:
    assert allows_mixed_python(one, other) == allows_mixed_python(other, one) == is_allowed
