"""P9: a node that distrusts its disk may be a copy, so it does not ask to move its member's address."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest
import trio

from replog.node.driver.peer_handler import PeerHandler
from replog.operations.bootstrap import own_membership_updates
from replog.paxos.membership import Membership


@pytest.mark.parametrize(("abstain_reason", "suspected"), [("", {}), ("rolled back", {}), ("", {3: Mock()})])
async def test_only_a_node_that_trusts_its_disk_asks_for_a_change(
    monkeypatch, autojump_clock, abstain_reason, suspected
):
    node = MagicMock()
    node.replica.local_state.abstain_reason = abstain_reason
    node.replica.membership = Membership(version=1, voters=(1,))
    node.replica.node = 1
    node.driver.peer_handler = PeerHandler(node.replica, {}, Mock(), Mock(), Mock())
    node.driver.peer_handler.suspected_rollbacks.update(suspected)
    request_change = AsyncMock(return_value="")
    monkeypatch.setattr(own_membership_updates, "request_change", request_change)
    monkeypatch.setattr(own_membership_updates, "placement_of", MagicMock())
    monkeypatch.setattr(own_membership_updates, "next_change", MagicMock())
    with trio.move_on_after(10):
        await own_membership_updates.keep_membership(node)
    assert request_change.called == (not abstain_reason and not suspected)
