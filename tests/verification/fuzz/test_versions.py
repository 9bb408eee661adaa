"""Random version entries against the applier, and random profiles against the handshake's rules and a driver."""

import contextlib
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.apply.applier import Applier
from replog.apply.submission_format import (
    ActivateCluster,
    ActivateMachine,
    FoundCluster,
    MigrateStep,
    PrepareCluster,
    VersionEntry,
)
from replog.errors import UnsupportedVersion
from replog.node.interface.events import PeerProfileChanged
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch, encode_value
from replog.storage.state.memory_store import MemoryStateStore
from replog.wire.codec import FrameError, Kind, Welcome, decode_payload
from replog.wire.upgrade_messages import UpgradeAnswer, UpgradeRequest
from replog.wire.version_negotiation import Profile, peer_refusal
from tests.unit.apply.accounts import AccountsV2
from tests.unit.node.drivers import Drivers

from .test_live_driver import SETTINGS, check_progress
from .wire_values import kinds_of, message_values

pytestmark = pytest.mark.slow

CLUSTERS, MACHINES = st.sampled_from([9, 10, 10, 10, 11]), st.sampled_from([1, 1, 2, 2, 3])
ENTRIES = st.one_of(
    st.builds(FoundCluster, CLUSTERS, MACHINES),
    st.builds(PrepareCluster, CLUSTERS),
    st.builds(ActivateCluster, CLUSTERS),
    st.builds(ActivateMachine, MACHINES, st.integers(1, 2)),
    st.builds(MigrateStep, MACHINES, st.integers(0, 1)),
    *map(message_values, kinds_of(VersionEntry)),
).map(msgspec.msgpack.encode)
PROFILES = st.builds(
    Profile,
    st.text(max_size=5),
    st.integers(1, 4),
    st.integers(1, 4),
    *[st.sampled_from([0, 9, 10, 11, 2**31])] * 5,
    machine_min=MACHINES,
    machine_max=MACHINES,
)


@given(st.lists(st.lists(ENTRIES, max_size=4), max_size=6))
@SETTINGS
def test_versions_never_decrease_and_survive_a_restart(batches: list[list[bytes]]) -> None:
    """Any entries either apply alike on a running and a restarting replica, or stop the node with a clear error."""
    store = MemoryStateStore()
    running = Applier(AccountsV2(), MemoryStateStore())
    with contextlib.suppress(UnsupportedVersion):
        for slot, submissions in enumerate(batches, 1):
            before, value = running.versions, encode_value(Batch(1, submissions))
            running.apply(Slot(slot), value)
            restarted = Applier(AccountsV2(), store)
            restarted.apply(Slot(slot), value)
            assert restarted.begin_flush()
            restarted.flush()
            restarted.end_flush()
            assert (restarted.versions, restarted.digest) == (running.versions, running.digest)
            assert before.cluster <= running.versions.cluster <= restarted.local_versions.durable
            assert before.machine <= running.versions.machine


SUPPORTED_RELEASES = st.sampled_from(["0.14.0", "0.15.0.dev0", "1.0"])
SUPPORTED_PROFILES = st.builds(msgspec.structs.replace, PROFILES, release=SUPPORTED_RELEASES)


@given(SUPPORTED_PROFILES, SUPPORTED_PROFILES)
@SETTINGS
def test_both_ends_of_a_handshake_reach_the_same_decision(one: Profile, other: Profile) -> None:
    """A release before 0.14 does not run this function, so only its peer refuses it."""
    assert bool(peer_refusal("n1", one, "n2", other)) == bool(peer_refusal("n2", other, "n1", one))


@given(message_values(Welcome))
@SETTINGS
def test_a_welcome_decodes_or_raises_a_frame_error(values: Any) -> None:
    with contextlib.suppress(FrameError):
        profile = decode_payload(Kind.WELCOME, msgspec.msgpack.encode(values), Welcome).profile
        peer_refusal("n1", Profile(), "n2", profile)


@given(st.lists(st.tuples(PROFILES, st.integers(0, 3)), min_size=1, max_size=4))
@SETTINGS
def test_the_leader_answers_every_request_whatever_its_peers_claim(steps: list[tuple[Profile, int]]) -> None:
    cluster = Drivers(machine=lambda _clock: AccountsV2())
    leader = cluster.leader()
    for profile, version in steps:
        for peer in cluster.nodes:
            if peer is not leader:
                leader.driver.put(PeerProfileChanged(peer.number, profile))
        leader.request(UpgradeRequest(1, version))
        cluster.settle()
    assert len(leader.received(UpgradeAnswer)) == len(steps)
    check_progress(cluster)
