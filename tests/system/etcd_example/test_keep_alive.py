"""A keep-alive has no deadline, which exempts it from load shedding, but it still ends during an outage."""

import math
from unittest import mock

import pytest
import trio
from starlette.requests import Request

from examples.etcd_gateway import errors
from examples.etcd_gateway.api import Gateway


async def never_answer(*_):
    await trio.sleep_forever()


async def test_a_keep_alive_has_no_deadline_and_times_out_in_the_gateway(autojump_clock):
    replica = mock.Mock(**{"status.return_value": mock.Mock(cluster_id="shop", node="n1")})
    replica.with_options.return_value.call = never_answer
    request = Request({"type": "http"}, mock.AsyncMock(return_value={"type": "http.request", "body": b'{"ID": 1}'}))
    with trio.fail_after(3600), pytest.raises(errors.EtcdError) as raised:
        await Gateway(replica)._keep_alive(request)
    assert errors.status_of(raised.value)[0] is errors.Code.UNAVAILABLE
    replica.with_options.assert_called_once_with(timeout=math.inf)
