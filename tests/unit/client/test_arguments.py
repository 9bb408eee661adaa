"""An invalid argument to any client method fails at once, is named in the error, and affects no other caller.

The tables are compared with the signatures, so a new method must be added to them.
"""

import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import replog
from replog import blocking
from replog.client import connect
from replog.client.arguments import count_checked
from replog.client.members import wanted
from replog.node.driver.peer_handler import why_impossible
from replog.node.interface.events import ChangeMembers
from replog.wire.client_messages import MEMBERS_MAX, Follow
from replog.wire.codec import HEADER_BYTES, Kind, decode_payload, encode_frame

from .test_close_and_misuse import one_node

NO_BYTES = ("text", 7, None, bytearray(b"a"), memoryview(b"a"))
NO_COUNT = (0, -1, 2**64, 10**400, 1.0, True, "1", b"1", Decimal(1))
NO_NAMES = (None, 7, "n1", b"n1", [1], [None], [b"n1"], ["me"], ["n0"], [""], [f"n{2**32 - 1}"])
NO_MAPPING = (None, "n1", ["n1"], {1: "a:1"}, {"me": "a:1"}, {"n4": 7})
WRONG: Mapping[str, Sequence[object]] = {
    "payload": NO_BYTES,
    "payloads": (None, 7, b"abc", "abc", [b"a", "b"], {"a": 1}),
    "request": NO_BYTES,
    "consistency": (None, "", "fresh", b"stale", 1),
    "timeout": (math.nan, -1, -math.inf, "1", b"1", True, Decimal(1), [1.0]),
    "target": (None, 7, b"n1", "me", "n0", f"n{2**32 - 1}", "n" * 10_000),
    "address": (None, 7101, b"a:1", ("a", 1), "a", "a:0", "a..b:1", "\udcff:1", "a:" + "1" * 10_000, Path("a:1")),
    "voters": NO_NAMES,
    "learners": NO_NAMES,
    "witnesses": NO_NAMES,
    "addresses": (*NO_MAPPING, {"n4": "a"}, {"n4": "a:0"}),
    "incarnations": (*NO_MAPPING, {"n4": "xyz"}, {"n4": "00" * 17}),
    "if_version": NO_COUNT,
    "idempotency_key": (7, b"key", "", "k" * 10_000, "\udcff"),
    "from_slot": NO_COUNT,
    "min_slot": (*NO_COUNT[1:], False, None),
    "genesis": (None, 7, b"a"),
    "version": NO_COUNT,
    "prefix": (*NO_BYTES, b"k" * 10_000),
    "after": (7, b"cursor", "no cursor"),
    "method": (None, "set", b"set", len, 7),
    "tls": (7, True, b"certificates", ["certificates"]),
}
"""Invalid values for each argument, by argument name."""
SWITCHES = {"is_stale", "is_dry_run", "with_deltas"}
"""Boolean arguments. They have no invalid value, because every value is truthy or falsy."""
GOOD: Mapping[str, object] = {
    "payload": b"a",
    "payloads": [b"a"],
    "request": b"a",
    "address": "127.0.0.1:9",
    "voters": ["n1"],
    "version": 2,
}
"""A valid value for each required argument."""
ASKING = (replog.ask_status, replog.ask_query, replog.ask_transfer)


def calls(kind: type) -> dict[str, Callable[..., Any]]:
    return {name: call for name, call in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_")}


def arguments_of(call: Callable[..., Any]) -> list[str]:
    """Return the names of the arguments to check.

    ``args`` and ``kwargs`` are skipped: they belong to a service's method, whose annotations check them.
    """
    return [name for name in inspect.signature(call).parameters if name not in {"self", "args", "kwargs", *SWITCHES}]


async def ends(called: Any) -> None:
    """Await the result of a call, or fetch its first item if it is an async iterator."""
    if inspect.isawaitable(called):
        await called
    else:
        await anext(called)


@pytest.mark.parametrize("name", calls(replog.Client))
async def test_an_invalid_argument_is_named_and_the_client_stays_usable(name: str) -> None:
    """An invalid argument raises a short error that names it, and the client stays usable."""
    async with one_node() as node, connect([node.address]) as client:
        call = getattr(client, name)
        for argument in arguments_of(call):
            for wrong in WRONG[argument]:
                if wrong is None and inspect.signature(call).parameters[argument].default is None:
                    continue
                given = {key: GOOD[key] for key in arguments_of(call) if key in GOOD} | {argument: wrong}
                with pytest.raises((TypeError, ValueError)) as caught:
                    await ends(call(wrong) if argument == "method" else call(**given))
                said = str(caught.value)
                assert argument in said or "is not a node id" in said or "host" in said, (argument, wrong, said)
                assert len(said) < 1_000
        assert (await client.submit(b"a")).reply == b"reply"
        assert node.connections_accepted == 1


@pytest.mark.parametrize("call", ASKING, ids=lambda call: call.__name__)
async def test_single_node_requests_reject_invalid_arguments_before_connecting(call: Any) -> None:
    """The functions that ask a single node reject invalid arguments before they connect."""
    for argument in arguments_of(call):
        for wrong in WRONG[argument]:
            given = {key: GOOD[key] for key in arguments_of(call) if key in GOOD} | {argument: wrong}
            with pytest.raises((TypeError, ValueError)):
                await call(**given)


def test_the_blocking_client_has_the_same_methods_and_argument_names() -> None:
    """The blocking client has the same methods and argument names, so it needs no validation of its own."""
    theirs, ours = calls(replog.Client), calls(blocking.Client)
    assert {*theirs, "close"} == set(ours)
    for name, call in theirs.items():
        assert arguments_of(call) == arguments_of(ours[name]), name


@pytest.mark.parametrize("timeout", [10**400, 1e308, math.inf], ids=["whole", "large", "infinite"])
async def test_a_huge_or_infinite_timeout_is_accepted(timeout: float) -> None:  # noqa: ASYNC109 - a parameter
    """A huge or infinite timeout is accepted and causes no error in the deadline arithmetic."""
    async with one_node() as node, connect([node.address]) as client:
        assert (await client.submit(b"a", timeout=timeout)).reply == b"reply"


class OwnBytes(bytes):
    """A ``bytes`` subclass, like numpy's, that also reports a wrong length."""

    def __len__(self) -> int:
        return 10**9


class OwnText(str):
    """A ``str`` subclass, like those that TOML and YAML parsers return."""


class OwnNumber(int):
    """An ``int`` subclass, like an ``IntEnum``."""


async def test_subclasses_of_bytes_str_and_int_are_converted_to_the_base_type() -> None:
    """The client converts subclasses of ``bytes``, ``str`` and ``int`` to the base type.

    The encoder rejects subclasses, and that error would stop the client and fail every caller's calls.
    """
    async with one_node() as node, connect([OwnText(node.address)], name=OwnText("own")) as client:
        assert (await client.submit(OwnBytes(b"a"))).reply == b"reply"
        assert len(await client.submit_many([OwnBytes(b"b"), b"c"])) == 2
        assert await client.query(OwnBytes(b"a")) == b"answer"
        assert [commands.payloads for commands in node.commands] == [[b"a"], [b"b", b"c"]]
        addresses = {OwnText("n4"): OwnText("a:1")}
        asked = wanted([OwnText("n1")], (), addresses, {}, (), OwnNumber(7), is_dry_run=True)
        encode_frame(Kind.CLIENT, [asked.request(1), Follow(count_checked(OwnNumber(1), "from_slot", "slots"), 1)])


def test_a_node_accepts_the_largest_membership_change_the_client_allows() -> None:
    """A node can decode and accept the largest membership change that passes the client's validation."""
    voters = [f"n{2**32 - 2 - number}" for number in range(MEMBERS_MAX)]
    learners = [f"n{number}" for number in range(1, MEMBERS_MAX + 1)]
    label = "a" * 63
    address = f"{label}.{label}.{label}.{label[:61]}:65535"
    described = dict.fromkeys(voters, address), dict.fromkeys(learners, "ff" * 16)
    asked = wanted(voters, learners, *described, learners, 2**63 - 1, is_dry_run=True)
    frame = encode_frame(Kind.CLIENT, [asked.request(1)])
    (request,) = decode_payload(Kind.CLIENT, frame[HEADER_BYTES:], list)
    assert request == asked.request(1)
    assert not why_impossible(ChangeMembers(request.voters, request.learners, None, request.described))
    with pytest.raises(ValueError, match="a cluster has at most 64"):
        wanted([*voters, "n1"], (), {}, {}, (), None, is_dry_run=True)
