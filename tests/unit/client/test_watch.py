"""The ``Watch`` iterator: its argument, decoded changes, and its timeout between steps."""

import json
from typing import Any

import pytest
import trio

import replog
from replog.service.values.value_codecs import pack
from replog.wire.client_messages import RequestRefused
from replog.wire.codec import Kind, Welcome, encode_frame
from replog.wire.version_negotiation import CLIENT_PROFILE
from replog.wire.watch_messages import WatchChanges, WatchStart

from .scripted_nodes import CLUSTER, ScriptedConnection, scripted_nodes
from .test_io_loop import PATIENT

DIGEST = b"d" * 8


class JsonRows:
    """A ``Watchable`` whose rows can be None."""

    watch_prefix = b""

    def decode_change(self, key: bytes, value: bytes | None) -> tuple[str, Any]:
        return key.decode(), None if value is None else json.loads(value)


async def test_a_stored_none_is_not_a_deletion() -> None:
    message = WatchChanges(1, [(b"none", b"null"), (b"gone", None), (b"zero", b"0")], 5, DIGEST)
    async with replog.connect(["127.0.0.1:1"]) as client:
        typed, raw = client.watch(JsonRows())._batch(message).changes, client.watch()._batch(message).changes
    for changes in (typed, raw):
        assert [change.is_deleted for change in changes] == [False, True, False]
    assert [change.value for change in typed] == [None, None, 0]
    assert typed[1:] == [replog.Change("gone", None), replog.Change("zero", 0)]
    assert isinstance(typed[0], replog.Change)
    assert typed[0] != replog.Change("none", None)


async def test_an_outage_between_two_steps_does_not_fail_the_second() -> None:
    is_unserved, may_serve = trio.Event(), trio.Event()

    async def interrupts_the_watch(connection: ScriptedConnection) -> None:
        async def started() -> int:
            while True:
                for message in await connection.receive():
                    if isinstance(message, WatchStart):
                        return message.watch
                    connection.answer(message)

        connection.link.write(
            encode_frame(Kind.WELCOME, Welcome(CLUSTER, 1, b"", "", (), 2**20, profile=CLIENT_PROFILE))
        )
        number = await started()
        connection.send(WatchChanges(number, [], 5, DIGEST, is_reset=True), RequestRefused(number, "overloaded", ""))
        number = await started()
        is_unserved.set()
        await may_serve.wait()
        connection.send(WatchChanges(number, [(b"a", b"1")], 6, DIGEST))
        await connection.serve()

    async with (
        scripted_nodes(interrupts_the_watch) as (node,),
        replog.connect([node.address], options=PATIENT) as client,
    ):
        watch = client.watch()
        await anext(watch)
        await is_unserved.wait()
        for later_s in (0, 2 * PATIENT.timeout_s):
            client._io_loop.watches.end_overdue(trio.current_time() + later_s, str)
        may_serve.set()
        assert (await anext(watch)).slot == 6


class Scores(replog.Service):
    scores = replog.Table[str, int]()
    by_score = scores.index(lambda score: score)


@pytest.mark.parametrize(
    ("source", "named"), [(Scores.by_score, "Index"), (Scores, "the class Scores"), ("scores", "str")]
)
async def test_a_wrong_argument_is_told_what_watch_accepts(source: Any, named: str) -> None:
    async with replog.connect(["127.0.0.1:1"]) as client:
        with pytest.raises(TypeError, match=f"table.*bytes.*not {named}"):
            client.watch(source)


async def test_a_watch_names_the_rows_that_it_cannot_decode_and_goes_on() -> None:
    def change(name: str, score: Any) -> tuple[bytes, bytes]:
        return Scores.scores._stored_key(name), pack((1, score))

    async def sends_a_bad_row(connection: ScriptedConnection) -> None:
        connection.link.write(
            encode_frame(Kind.WELCOME, Welcome(CLUSTER, 1, b"", "", (), 2**20, profile=CLIENT_PROFILE))
        )
        while True:
            for message in await connection.receive():
                if isinstance(message, WatchStart):
                    changes = [change("ann", 1), change("bob", "many"), (b"scores/?", pack((1, 2))), change("cy", 3)]
                    connection.send(WatchChanges(message.watch, changes, 5, DIGEST, is_reset=True))
                    await connection.serve()
                connection.answer(message)

    async with scripted_nodes(sends_a_bad_row) as (node,), replog.connect([node.address], options=PATIENT) as client:
        watch = client.watch(Scores.scores)
        with pytest.raises(replog.UndecodableChange, match=r"scores\['bob'\] \(row must be int") as raised:
            await anext(watch)
        assert (raised.value.table, raised.value.keys) == ("scores", ["bob", b"scores/?"])
        batch = await anext(watch)
    assert (batch.changes, batch.reset, batch.slot) == ([replog.Change("ann", 1), replog.Change("cy", 3)], True, 5)
