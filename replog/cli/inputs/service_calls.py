"""Turn ``METHOD NAME=VALUE...`` into a request. A node does the encoding, because it has the service's classes."""

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from replog.client import Client, Consistency
from replog.errors import CommandFailed, ConfigError, Refused

from .arguments import parse_pairs


def parse_arguments(arguments: Iterable[str]) -> dict[str, str]:
    """Return the values by name. The name of a ``NAME:=JSON`` keeps its colon. Raise ``ConfigError`` for other text."""
    return parse_pairs(arguments, advice="; `replog call` lists the methods")


class ServiceCalls:
    """The built-in queries of the cluster's service."""

    def __init__(self, client: Client, consistency: Consistency, timeout_s: float) -> None:
        self._client = client
        self._consistency: Consistency = consistency
        self._timeout_s = timeout_s

    async def ask(self, name: str, **fields: object) -> bytes:
        """Run a built-in query, such as ``?methods``."""
        try:
            request = msgspec.msgpack.encode((name, fields))
        except UnicodeEncodeError:
            raise ConfigError("the arguments must be valid UTF-8; write bytes as 0x and hex digits.") from None
        return await self._client.query(request, consistency=self._consistency, timeout=self._timeout_s)

    async def methods(self, *, advice: str) -> list[dict[str, Any]]:
        """List the public methods. Raise ``Refused`` with the ``advice`` if the state machine is not a service."""
        try:
            return msgspec.json.decode(await self.ask("?methods"), type=list[dict[str, Any]])
        except CommandFailed, msgspec.DecodeError:
            raise Refused(f"the cluster's state machine is not a replog.Service; {advice}.") from None

    async def may_have_validator(self, method: str, parameters: list[str]) -> bool:
        """Return whether ``encode`` may check more than ``apply`` does."""
        return bool(msgspec.msgpack.decode(await self.ask("?has_validator", method=method, parameters=parameters)))

    async def encode(self, method: str, arguments: Mapping[str, str]) -> tuple[bool, bytes]:
        """Return whether the method is a command, and the request. Raise ``ConfigError`` if the call is invalid."""
        encoded = msgspec.msgpack.decode(await self.ask("?encode", method=method, arguments=arguments))
        if isinstance(encoded, str):
            raise ConfigError(encoded if encoded.endswith("?") else f"{encoded}.")
        is_command, request = encoded
        return is_command, request
