"""The shop's commands and queries by name, for ``replog bench --codec shop_sm.calls``."""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, get_args

import msgspec

from .commands import SingleCommand, encode_command
from .queries import Query, encode_query
from .results import Refusal, decode_result

_COMMANDS = {kind.__name__: kind for kind in get_args(SingleCommand)}
_CALLS = _COMMANDS | {kind.__name__: kind for kind in get_args(Query)}


def encode_call(method: str, arguments: Mapping[str, str]) -> tuple[bool, bytes]:
    """Return whether the call is a command, and its payload.

    Args:
        method: The name of a class in ``commands`` or ``queries``, such as ``PlaceOrder``.
        arguments: Its fields. A string needs no quotes. Any other value is JSON, in which a record is an array.

    Raises:
        TypeError, ValueError: The method is unknown, or the arguments do not fit it.
    """
    parsers = _parsers(method)
    fields = {}
    for name, text in arguments.items():
        if name not in parsers:
            raise TypeError(f"it has no field {name}; its fields are: {', '.join(parsers) or 'none'}")
        try:
            fields[name] = parsers[name](text)
        except msgspec.DecodeError as error:
            raise ValueError(f"{name}={text:.100} is invalid: {error}") from None
    call = _CALLS[method](**fields)
    return (True, encode_command(call)) if method in _COMMANDS else (False, encode_query(call))


def rejection_name(reply: bytes) -> str:
    """Return the name of the refusal in a command's reply, or "" if the command succeeded."""
    result = decode_result(reply)
    return type(result).__name__ if isinstance(result, Refusal) else ""


@cache
def _parsers(method: str) -> dict[str, Callable[[str], Any]]:
    if method not in _CALLS:
        raise ValueError(f"the shop has no such call; it has {', '.join(sorted(_CALLS))}")
    fields = msgspec.structs.fields(_CALLS[method])
    return {field.name: str if field.type is str else msgspec.json.Decoder(field.type).decode for field in fields}
