"""A membership command warns of an address only if a node of another cluster answers there."""

from unittest import mock

import pytest

from replog.errors import Unavailable
from replog.operations.joining import membership_changes

OWN = {"node": "n1", "cluster_id": "aa", "genesis": "01"}


@pytest.mark.parametrize(
    ("there", "is_warned"),
    [
        (None, False),
        ({}, False),
        ({"genesis": ""}, False),
        ({"cluster_id": "bb", "genesis": ""}, True),
        ({"genesis": "02"}, True),
    ],
)
async def test_only_another_cluster_gets_a_warning(monkeypatch, there, is_warned):
    answer = Unavailable("nobody listens") if there is None else mock.Mock(**OWN | {"node": "n4"} | there)
    monkeypatch.setattr(membership_changes, "ask_status", mock.AsyncMock(side_effect=[answer]))
    client = mock.Mock(status=mock.AsyncMock(return_value=mock.Mock(**OWN)))
    assert len(await membership_changes.foreign_address_warnings(client, ["h:1"], timeout_s=60)) == is_warned
