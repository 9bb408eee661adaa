"""A membership change survives the loss of the leader that proposed it, on real nodes over loopback."""

from pathlib import Path
from typing import Any

import pytest

from replog.node.driver.peer_handler import PeerHandler
from replog.node.driver.peer_sender import PeerSender
from replog.node.interface.events import ChangeMembers
from replog.operations.joining import join_directory
from replog.paxos.effects import NoChange

from .in_process_cluster import DEADLINE_S, running_cluster


@pytest.mark.slow
async def test_join_finishes_when_the_leader_is_partitioned_while_it_proposes(
    tmp_path: Path, unused_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first proposer's messages no longer reach any peer, but its clients stay connected to it."""
    muted: list[PeerSender] = []
    change, send = PeerHandler.change, PeerSender.send

    def mute_first_proposer(following: PeerHandler, asked: ChangeMembers, *, is_dry_run: bool) -> NoChange | None:
        refusal = change(following, asked, is_dry_run=is_dry_run)
        if refusal is None and not is_dry_run and not muted:
            muted.append(following._peer_sender)
        return refusal

    def send_unless_muted(sending: PeerSender, *arguments: Any) -> None:
        if sending not in muted:
            send(sending, *arguments)

    monkeypatch.setattr(PeerHandler, "change", mute_first_proposer)
    monkeypatch.setattr(PeerSender, "send", send_unless_muted)
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        address = f"127.0.0.1:{unused_ports[0]}"
        _, members = await join_directory(client, tmp_path / "new", address, timeout_s=DEADLINE_S)
    assert muted
    assert (members.version, members.learners) == (2, ("n4",))
