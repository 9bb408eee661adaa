"""A property test: replog and ``pydantic.validate_call`` both refuse a call, or give the method equal values.

Each generated call takes four routes: the sandbox, a client, ``replog call`` and the gateway. The generator avoids the
deliberate differences, which docs/reference/service-rules.md lists. For more signatures, set ``PYDANTIC_SEED``.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pydantic
import pytest

import replog
import replog.blocking
from replog.cli.data.call import call as replog_call
from replog.gateway import Caller, Gateway
from replog.testing import Sandbox
from tests.ports import reserved_ports

from .random_signatures import Input, Signature, random_signatures

SEED = int(os.environ.get("PYDANTIC_SEED", "0"))
SIGNATURES, CALLS_PER_SIGNATURE = 60, 4
REFUSED = "refused before the log"
TIMEOUT_S = 120

Route = Callable[[str, dict[str, Input]], str]


class Disagreement(NamedTuple):
    route: str
    parameters: dict[str, tuple[Any, Any]]
    arguments: dict[str, Input]
    expected: str
    found: str


def from_python(call: Callable[..., str], service: Any) -> Route:
    def route(method: str, arguments: dict[str, Input]) -> str:
        try:
            return call(getattr(service, method), **{name: one.python for name, one in arguments.items()})
        except TypeError, ValueError:
            return REFUSED

    return route


def from_command_line(address: str, random: Random) -> Route:
    def word(name: str, data: Any) -> str:
        text = json.dumps(data)
        is_same_in_both_forms = isinstance(data, (dict, list, int)) and "$type" not in text
        return f"{name}={text}" if is_same_in_both_forms and random.random() < 0.7 else f"{name}:={text}"

    def route(method: str, arguments: dict[str, Input]) -> str:
        words = [word(name, one.json) for name, one in arguments.items()]
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            try:
                replog_call(method, *words, endpoints=(address,), timeout=TIMEOUT_S)
            except replog.ConfigError:
                return REFUSED
        return json.loads(printed.getvalue())

    return route


@contextlib.contextmanager
def from_http(address: str) -> Iterator[Route]:
    gateway = Gateway(
        [address], authenticate=lambda _: Caller("ann"), options=replog.ClientOptions(timeout_s=TIMEOUT_S)
    )

    async def post(method: str, arguments: dict[str, Input]) -> str:
        received, sent = asyncio.Queue[Any](), list[Any]()
        body = json.dumps({name: one.json for name, one in arguments.items()}).encode()
        received.put_nowait({"type": "http.request", "body": body})

        async def send(message: Any) -> None:
            sent.append(message)

        headers = [(b"host", b"localhost"), (b"content-type", b"application/json")]
        scope = {"type": "http", "method": "POST", "path": f"/call/{method}", "headers": headers, "query_string": b""}
        await gateway(scope, received.get, send)
        return REFUSED if sent[0]["status"] == 400 else json.loads(sent[1]["body"])

    with asyncio.Runner() as runner:  # closing it cancels the gateway's connection
        yield lambda method, arguments: runner.run(post(method, arguments))


@contextlib.contextmanager
def routes_to(service: Any, folder: Path, random: Random) -> Iterator[dict[str, Route]]:
    address = f"127.0.0.1:{reserved_ports(1)[0]}"
    replog.format_directory(folder / "data", node="n1", members=["n1"], cluster="agreement")
    (folder / "node.toml").write_text(f'data_dir = "data"\nmembers = {{ n1 = "{address}" }}\n')
    with (
        replog.blocking.open_replica(folder / "node.toml", service()),
        replog.blocking.connect([address]) as client,
        from_http(address) as http,
    ):
        yield {
            "sandbox": from_python(Sandbox(service()).call, service),
            "client": from_python(client.with_options(timeout=TIMEOUT_S).call, service),
            "replog call": from_command_line(address, random),
            "gateway": http,
        }


def disagreements(signatures: dict[str, Signature], folder: Path, random: Random) -> tuple[list[Disagreement], float]:
    """Return the calls on which replog differs from pydantic, and the share of the calls that pydantic refuses."""
    oracles = {name: pydantic.validate_call(one.function) for name, one in signatures.items()}
    methods = {name: replog.command(one.function) for name, one in signatures.items()}
    found, refusals = [], []
    with routes_to(type(replog.Service)("Generated", (replog.Service,), methods), folder, random) as routes:
        for method, signature in signatures.items():
            parameters = {name: (one.hint, one.default) for name, one in signature.kinds.items()}
            calls = {repr(one): one for one in (signature.draw(random) for _ in range(4 * CALLS_PER_SIGNATURE))}
            for arguments in list(calls.values())[:CALLS_PER_SIGNATURE]:
                try:
                    expected = oracles[method](None, **{name: one.python for name, one in arguments.items()})
                except Exception:
                    expected = REFUSED
                refusals.append(expected == REFUSED)
                for name, route in routes.items():
                    try:
                        outcome = route(method, arguments)
                    except Exception as error:
                        outcome = repr(error)
                    if outcome != expected:
                        found.append(Disagreement(name, parameters, arguments, expected, outcome))
    return found, sum(refusals) / len(refusals)


@pytest.mark.slow
def test_every_route_agrees_with_validate_call(tmp_path: Path) -> None:
    random = Random(SEED)
    found, refused_share = disagreements(random_signatures(random, SIGNATURES), tmp_path, random)
    assert not found, "\n".join(map(str, found[:12]))
    assert 0.2 < refused_share < 0.8
