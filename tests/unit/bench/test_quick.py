"""``bench quick`` refuses to report the figures of a cluster that lost or failed a call."""

from unittest import mock

import pytest

from bench.errors import WrongResult
from bench.load.put_machine import PutMachine
from bench.scenarios.quick import _KEYS_PER_CALLER, _Puts, _run
from replog import Unavailable
from replog.cli.bench.load_loop import LoadLoop
from tests.unit.cli.bench.test_callers import RecordingClient


async def test_a_lost_overwrite_is_detected() -> None:
    client = RecordingClient(PutMachine())
    load = _Puts(client)
    put = load.caller(client)
    for _ in range(_KEYS_PER_CALLER):
        await put()
    await load.verify()
    with mock.patch.object(client, "submit"):
        await put()
    with pytest.raises(WrongResult):
        await load.verify()


async def test_a_failed_call_ends_the_benchmark() -> None:
    with pytest.raises(WrongResult):
        await _run(LoadLoop([mock.AsyncMock(side_effect=Unavailable("no leader"))]), 0)
