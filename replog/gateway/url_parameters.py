"""Refuses the parameters of a URL that nothing reads, such as the ``dry_run`` in ``/call/purge?dry_run=true``.

Ignoring such a parameter would run another call, or stream other rows, than the caller asked for.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from functools import cached_property
from typing import Any, Final

from starlette.datastructures import QueryParams
from starlette.requests import Request

from .problems import Kind, Problem

_READ_KEY: Final = "replog.read_parameters"
_UNRELATED: Final = re.compile(
    r"_.*|utm_.*|t|ts|timestamp|cb|cache_?bust(er)?|no_?cache|rand(om)?|(access_?|auth_?)?token|api_?key",
    re.IGNORECASE,
)
"""The usual names of parameters that are meant for a cache, a proxy or a middleware."""


class _RecordedParameters(QueryParams):
    """Query parameters that record which names were looked up."""

    read: set[str]

    def __getitem__(self, key: str) -> str:
        self.read.add(key)
        return super().__getitem__(key)

    def __contains__(self, key: Any) -> bool:
        self.read.add(key)
        return super().__contains__(key)

    def getlist(self, key: Any) -> list[str]:
        self.read.add(key)
        return super().getlist(key)


class RecordingRequest(Request):
    """The request that ``authenticate`` gets. The parameters that it looks up are not refused."""

    @cached_property
    def query_params(self) -> QueryParams:
        parameters = _RecordedParameters(self.scope["query_string"])
        parameters.read = self.scope.setdefault(_READ_KEY, set())
        return parameters


def check_parameters(request: Request, known: Collection[str], advice: str) -> list[str]:
    """Raise a ``Problem`` for a parameter that is unknown or repeated. Return those that are taken to be unrelated."""
    parameters, read = request.query_params, request.scope.get(_READ_KEY, ())
    for name in known:
        if len(parameters.getlist(name)) > 1:
            raise Problem(Kind.MALFORMED_REQUEST, f"the URL has the parameter {name} twice; give it once")
    unread = [name for name in parameters if name not in known and name not in read]
    for name in unread:
        if not _UNRELATED.fullmatch(name):
            raise unread_parameter_error(name, advice)
    return unread


def unread_parameter_error(name: str, advice: str) -> Problem:
    return Problem(
        Kind.MALFORMED_REQUEST,
        f"the URL has the parameter {name!r:.100}, which would have no effect; {advice}. The gateway ignores a "
        "parameter whose name starts with an underscore",
    )
