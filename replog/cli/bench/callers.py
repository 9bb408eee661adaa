"""The three ways to name the call of ``replog bench``: a typed method, a codec's method, or a raw payload.

Each function checks the call before anything is submitted, and raises ``ConfigError`` if it is invalid.
"""

import importlib
import itertools
import os
from collections.abc import Mapping

import attrs
import msgspec

from replog.cli.inputs import payloads
from replog.cli.inputs.machine_loader import find_modules_here
from replog.cli.inputs.service_calls import ServiceCalls
from replog.cli.kit.exit_codes import ExitCode
from replog.cli.kit.printing import print_note
from replog.client import Client, Consistency
from replog.errors import ConfigError, ReplogError
from replog.service.calls.methods import is_rejection

from .load_loop import Caller
from .request_encoder import request_encoder
from .template import Draw, Template, draw_random

_EXAMPLE_DRAWS: tuple[Draw, ...] = (min, max, *[draw_random] * 14)


class UndecodableReply(ReplogError):
    """A command ran, but the codec cannot tell whether it succeeded."""

    exit_code = ExitCode.OUTCOME_UNKNOWN


@attrs.frozen
class Sender:
    """A client with the options of the run."""

    client: Client
    consistency: Consistency
    timeout_s: float

    def check(self, is_command: bool) -> None:
        """Refuse to write if the options show that the user meant to read."""
        if is_command and self.consistency == "stale":
            raise ConfigError("--stale applies only to queries, and this call is a command; nothing was submitted.")

    async def send(self, is_command: bool, request: bytes) -> tuple[int, bytes]:
        """Return the slot, which is 0 for a query, and the reply."""
        if not is_command:
            return 0, await self.client.query(request, consistency=self.consistency, timeout=self.timeout_s)
        receipt = await self.client.submit(request, timeout=self.timeout_s)
        return receipt.slot, receipt.reply


async def typed_caller(sender: Sender, method: str, arguments: Mapping[str, Template]) -> Caller:
    """Return a caller of a method of the cluster's service."""
    service = ServiceCalls(sender.client, sender.consistency, sender.timeout_s)
    await service.methods(advice="use --submit, --query or --codec (for the shop, --codec shop_sm.calls)")
    examples = _examples(arguments)
    encoded = [await service.encode(method, example) for example in examples]
    is_command = encoded[0][0]
    numbers = itertools.count(1)
    sender.check(is_command)
    varying = [name.removesuffix(":") for name in arguments if len({example[name] for example in examples}) > 1]
    needs_node = bool(varying) and await service.may_have_validator(method, varying)
    encode = None if needs_node else request_encoder(examples, [request for _, request in encoded])
    if encode is None:
        print_note("only a node can encode these arguments, so the figures include one more query for each call")

    async def call() -> tuple[int, str]:
        given = _filled(arguments, next(numbers))
        try:
            request = encode(given) if encode else None
        except OverflowError, ValueError:  # the node explains what is wrong with the value
            request = None
        slot, reply = await sender.send(is_command, request or (await service.encode(method, given))[1])
        return slot, msgspec.msgpack.decode(reply)[1][0] if is_rejection(reply) else ""

    return call


def codec_caller(sender: Sender, module: str, method: str, arguments: Mapping[str, Template]) -> Caller:
    """Return a caller that uses the functions ``encode_call`` and ``rejection_name`` of a module."""
    find_modules_here()
    try:
        codec = importlib.import_module(module)
        encode_call = codec.encode_call
        rejection_name = codec.rejection_name
    except Exception as error:
        raise ConfigError(
            f"cannot load the codec {module}: {error}; name a module that has encode_call and rejection_name."
        ) from error

    def encode(given: Mapping[str, str]) -> tuple[bool, bytes]:
        try:
            is_command, request = encode_call(method, given)
        except Exception as error:
            raise ConfigError(f"{module} cannot encode {method}: {error}.") from error
        return is_command, request

    for example in _examples(arguments):
        sender.check(encode(example)[0])
    numbers = itertools.count(1)

    async def call() -> tuple[int, str]:
        slot, reply = await sender.send(*encode(_filled(arguments, next(numbers))))
        try:
            return slot, rejection_name(reply) if slot else ""
        except Exception as error:
            raise UndecodableReply(f"{module} cannot decode the reply {reply!r:.100}: {error}") from error

    return call


def payload_caller(sender: Sender, payload: Template, *, is_command: bool, is_hex: bool) -> Caller:
    """Return a caller that sends raw bytes. Every reply is a success, because its meaning is unknown."""
    sender.check(is_command)
    payloads.single(payload.fill(1), is_hex=is_hex)
    encode = bytes.fromhex if is_hex else os.fsencode
    numbers = itertools.count(1)

    async def call() -> tuple[int, str]:
        slot, _ = await sender.send(is_command, encode(payload.fill(next(numbers))))
        return slot, ""

    return call


def _filled(arguments: Mapping[str, Template], number: int, draw: Draw = draw_random) -> dict[str, str]:
    return {name: template.fill(number, draw) for name, template in arguments.items()}


def _examples(arguments: Mapping[str, Template]) -> list[dict[str, str]]:
    """Return the arguments of some calls, which include both bounds of each random number."""
    return [_filled(arguments, number, draw) for number, draw in enumerate(_EXAMPLE_DRAWS, 1)]
