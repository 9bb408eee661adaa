"""The built-in queries behind ``replog call`` and ``replog watch``, which have no access to the service's classes.

A node converts the command line's text to a request, and a reply to JSON. Both are queries, so invalid arguments never
enter the log and the JSON is not part of the digest. ``routes`` has their names.
"""

import inspect
import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

from replog.errors import Rejected
from replog.service.calls.methods import Method, decode_request, with_version
from replog.service.calls.optional_fields import list_named_fields
from replog.service.calls.rejections import shown_attributes
from replog.service.class_members import Layout
from replog.service.tools.json import json_form
from replog.service.tools.json.cli_values import closest, render, request_from_texts
from replog.service.values.constraints import needs_check
from replog.service.values.value_codecs import pack, unpack

from .hidden_members import is_hidden_method
from .query_context import QueryContext


def list_methods(context: QueryContext, given: dict[str, Any]) -> bytes:
    """Return the public methods of the active version, as JSON."""
    version = context.frame.version
    methods = sorted(context.frame.layout.methods.items())
    forms = (next(iter(method.forms_at(version)), method) for _, method in methods)
    public = (form for form in forms if form.is_public and not is_hidden_method(context.layout, form.name, version))
    return json.dumps([_listing(form) for form in public]).encode()


def decode_logged_calls(context: QueryContext, given: dict[str, Any]) -> bytes:
    """Return the arguments of the logged ``requests`` in the exact JSON form, with null for those that do not fit."""
    layout = context.layout
    version = context.frame.version
    return json_form.dumps([_logged_arguments(layout, version, one) for one in given["requests"]]).encode()


def list_tables(context: QueryContext, given: dict[str, Any]) -> bytes:
    """Return the names of the tables, as JSON."""
    return json.dumps(sorted(context.frame.layout.tables)).encode()


def decode_changes(context: QueryContext, given: dict[str, Any]) -> bytes:
    """Return the stored ``changes`` of ``table`` as JSON pairs of key and row. The row of a deletion is null."""
    table = context.frame.layout.tables[given["table"]]
    return json.dumps([render(table.decode_change(key, row)) for key, row in given["changes"]]).encode()


def encode_call(context: QueryContext, given: dict[str, Any]) -> bytes:
    """Return whether ``method`` is a command, and its request. Return a message if the ``arguments`` are invalid."""
    version = context.frame.version
    try:
        method = find_method(context.layout, given["method"], version)
        call = request_from_texts(method, given["arguments"])
        # With its version, the call finds its form even if another version is activated before it runs.
        caller = version if method.until else 0
        if method.optional_fields:
            named = list_named_fields(method.parameters, _parsed(given["arguments"].values()))
            call = pack((*unpack(call), caller, 0, named))
        elif caller:
            call = with_version(call, caller)
        return pack((method.is_command, method.with_marked_names(call)))
    except (LookupError, TypeError, ValueError) as error:
        return pack(str(error))


def _parsed(texts: Iterable[str]) -> Iterator[Any]:
    """Yield the values of those arguments that are JSON."""
    for text in texts:
        with suppress(ValueError, RecursionError):
            yield json.loads(text, parse_int=str)


def has_validator(context: QueryContext, given: dict[str, Any]) -> bytes:
    """Return whether pydantic or a constraint checks these ``parameters`` of ``method``. ``apply`` runs neither."""
    method = find_method(context.layout, given["method"], context.frame.version)
    shapes = (method.parameters[name] for name in given["parameters"])
    return pack(method.validator is not None or any(map(needs_check, shapes)))


def render_reply(context: QueryContext, given: dict[str, Any], *, is_exact: bool = False) -> bytes:
    """Return the ``reply`` to a ``request`` for ``method``, as JSON. ``is_exact`` selects the form of ``json_form``."""
    return _rendered(_called_method(context, given), given["reply"], is_exact)


def run_query(context: QueryContext, given: dict[str, Any], *, is_exact: bool = False) -> bytes:
    """Run a ``request`` for the query ``method``, and return its reply as JSON."""
    return _rendered(_called_method(context, given), context.run_query(given["request"]), is_exact)


def _called_method(context: QueryContext, given: dict[str, Any]) -> Method:
    caller = decode_request(given["request"]).version if "request" in given else 0
    return context.layout.method(given["method"], context.frame.version, caller)


def _rendered(method: Method, reply: bytes, is_exact: bool) -> bytes:
    try:
        result = method.decode_reply(reply, is_trusted=False)
    except Rejected as rejection:
        to_json = json_form.untyped_to_json if is_exact else render
        shown = {"rejected": rejection.rejection_name, "args": to_json(rejection.args)}
        attributes = shown_attributes(rejection)
        return json.dumps(shown | ({"attributes": to_json(attributes)} if attributes else {})).encode()
    return json.dumps({"result": json_form.to_json(method.result, result) if is_exact else render(result)}).encode()


def find_method(layout: Layout, name: str, version: int) -> Method:
    """Return a method of the active version. Raise ``LookupError``, which names the closest match, if there is none."""
    methods = layout.at(version).methods
    if name not in methods and name not in layout.methods:
        public = sorted(one for one in methods if methods[one].is_public)
        renamed = (one for one in public if methods[one].function.__name__ == name.rpartition(".")[2])
        advice = next((f"; it is called as {one}" for one in renamed), "") or closest(name, public)
        parts = dict.fromkeys(f"{one.partition('.')[0]}.*" for one in public if "." in one)
        advice = advice or f"; it has {', '.join([*(one for one in public if '.' not in one), *parts])}"
        raise LookupError(f"{layout.cls.__name__} has no method {name:.100}{advice}")
    return layout.method(name, version)


def _logged_arguments(layout: Layout, version: int, data: bytes) -> dict[str, Any] | None:
    try:
        request = decode_request(data)
        method = layout.form(request.method, version, request.version)
        method.structure(request.arguments)
        return json_form.arguments_to_json(method, request.arguments)
    except Exception:  # the log also has calls that failed, and a record's constructor may raise anything
        return None


def _listing(method: Method) -> dict[str, Any]:
    parameters = [
        {"name": name, "type": method.parameters[name].name, "required": name in method.required_from_callers}
        for name in method.signature.parameters
    ]
    return {
        "name": method.name,
        "kind": method.kind,
        "since": method.since,
        "parameters": parameters,
        "result": method.result.name,
        "summary": (inspect.getdoc(method.function) or "").partition("\n")[0],
    }
