"""``replog call``: call a method of the cluster's service, or list its methods."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

from cyclopts import Parameter

from replog.cli_kit.exit_codes import ExitCode
from replog.cli_kit.options import DEV_ENDPOINTS, AsJson, Endpoints, Timeout
from replog.errors import CommandFailed, ConfigError, Refused, ReplogError

if TYPE_CHECKING:
    from replog.client import Client, Consistency


def call(
    method: Annotated[str | None, Parameter(metavar="METHOD")] = None,
    /,
    *arguments: Annotated[str, Parameter(metavar="NAME=VALUE")],
    stale: bool = False,
    exact: bool = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Call a command or query of a typed service, and print its result as JSON. Without METHOD, list the methods.

    A value is JSON, except that strings, dates, UUIDs and enum members need no quotes. A duration is a number of
    seconds, or has a unit, as in 500ms or 2h. `NAME:=JSON` takes the exact JSON form of an export, so
    `note:=null` passes None where `note=null` would pass a string.

    Invalid arguments exit with code 2 and never enter the log. A rejection is printed with its arguments and
    attributes, and exits with code 4. With --json, the result is wrapped in an object.

    Example: `replog call set name=dark value=on ttl=1h`

    Args:
        method: The method's name. A method of a part has the part's name in front, as in kv.put.
        arguments: The method's arguments.
        stale: Let any node answer a query from its own state, without a leader.
        exact: Print the result in the exact JSON form of `replog table get` and the gateway, which `NAME:=JSON` reads.
    """
    import trio

    given: dict[str, str] = {}
    for argument in arguments:
        name, equals, value = argument.partition("=")
        is_repeated = name.removesuffix(":") in (one.removesuffix(":") for one in given)
        if not (name and equals) or is_repeated:
            problem = "is given twice" if is_repeated else "must have the form NAME=VALUE"
            raise ConfigError(f"the argument {argument!r:.100} {problem}; `replog call` lists the methods.")
        given[name] = value
    return trio.run(_call, endpoints, method, given, "stale" if stale else "linearizable", timeout, json, exact)


async def _call(
    endpoints: tuple[str, ...],
    method: str | None,
    given: dict[str, str],
    consistency: Consistency,
    timeout_s: float,
    is_json: bool,
    is_exact: bool,
) -> int:
    import msgspec

    from replog.client import connect

    async def ask(client: Client, name: str, **fields: object) -> bytes:
        try:
            request = msgspec.msgpack.encode((name, fields))
        except UnicodeEncodeError:
            raise ConfigError("the arguments must be valid UTF-8; write bytes as 0x and hex digits.") from None
        return await client.query(request, consistency=consistency, timeout=timeout_s)

    form = "?exact." if is_exact else "?"
    async with connect(endpoints, name="replog call") as client:
        try:
            methods = msgspec.json.decode(await ask(client, "?methods"), type=list[dict[str, Any]])
        except (CommandFailed, msgspec.DecodeError):
            raise Refused(
                "the cluster's state machine is not a replog.Service; use `replog submit` and `replog query`."
            ) from None
        if method is None:
            _print_methods(methods, is_json=is_json)
            return ExitCode.OK
        if is_exact:
            try:
                await ask(client, "?exact.methods")
            except CommandFailed:
                raise Refused("--exact needs nodes of release 0.4 or later; nothing was called.") from None
        encoded = msgspec.msgpack.decode(await ask(client, "?encode", method=method, arguments=given))
        if isinstance(encoded, str):
            raise ConfigError(encoded if encoded.endswith("?") else f"{encoded}.")
        is_command, request = encoded
        if not is_command:
            return _print_outcome(await ask(client, f"{form}query", method=method, request=request), is_json=is_json)
        receipt = await client.submit(request, timeout=timeout_s)
        try:
            outcome = await ask(client, f"{form}render", method=method, request=request, reply=receipt.reply)
        except ReplogError as error:
            error.add_note(f"the command ran in slot {receipt.slot:,}; only its result could not be shown.")
            error.exit_code = ExitCode.OUTCOME_UNKNOWN
            raise
    from replog.cli_kit.printing import done

    with done("the command ran"):
        return _print_outcome(outcome, is_json=is_json)


def _print_outcome(rendered: bytes, *, is_json: bool) -> int:
    import json

    from replog.cli_kit.printing import print_json, print_line

    outcome = json.loads(rendered)
    if is_json:
        print_json(outcome)
    else:
        print_line(json.dumps(outcome.get("result", outcome)))
    return ExitCode.REFUSED if "rejected" in outcome else ExitCode.OK


def _print_methods(methods: list[dict[str, Any]], *, is_json: bool) -> None:
    from replog.cli_kit.printing import print_json, print_text

    if is_json:
        print_json({"methods": methods})
        return
    for method in methods:
        parameters = ", ".join(
            f"{one['name']}: {one['type']}{'' if one['required'] else ' = ...'}" for one in method["parameters"]
        )
        print_text(f"{method['kind']:8} ", (method["name"], "bold"), f"({parameters}) -> {method['result']}")
