"""Refuses a URL parameter that looks like an argument or a filter, such as in ``/call/purge?dry_run=true``.

Ignoring such a parameter would run another call, or stream other rows, than the caller asked for. Any other parameter
is ignored, because it may be meant for a middleware, a cache or a tracker.
"""

import re
from collections.abc import Collection, Iterable
from difflib import get_close_matches
from functools import cached_property
from typing import Any, Final

from starlette.datastructures import QueryParams
from starlette.requests import Request

from replog.service.tools.queries.gateway_queries import SCHEMA_PATH, Description

from .connection import ClusterConnection
from .problems import Kind, Problem

_READ_KEY: Final = "replog.read_parameters"
_WATCH_PARAMETERS: Final = ("key", "prefix", "after")
_USUAL_OPTIONS: Final = re.compile(
    "dryrun|validateonly|preview|simulate|force|idempotencykey|replogversion|lasteventid|args|arguments|body"
    "|ids?|keys?|prefix|index|value|filters?|where|q|query|search|fields|select|sort(by)?|order(by)?|reverse"
    "|start|stop|end|after|before|since|until|cursor|limit|offset|page(size)?"
)
"""What other APIs call their options and filters, as ``_stem`` spells it."""
_USUAL_EXTRAS: Final = re.compile("t|ts|timestamp|(access|auth)?token|apikey|session(id)?|signature")
"""What cache busters and credentials are called. An ``EventSource`` can send those only in its URL."""
_MISSPELLING_SIMILARITY_MIN: Final = 0.85
_COMPARISONS_MAX: Final = 2_000
"""With more pairs of names than this, only equal stems count, because a search for misspellings would block."""
_STEM_CHARACTERS_MAX: Final = 40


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


class UrlParameters:
    """Compares the parameters of a URL with the names that the service uses."""

    def __init__(self, connection: ClusterConnection) -> None:
        self._connection = connection
        self._described: tuple[object, Description] | None = None
        """The last description, and the connection on which it arrived."""

    async def check_call(self, request: Request, method: str, arguments: Iterable[str]) -> None:
        """Raise a ``Problem`` for a parameter that looks like an argument of ``method``, or like an option."""
        if unread := _unread(request):
            service = await self._description()
            names = _property_names([one.arguments for one in service.methods if one.name == method], service)
            advice = "a call takes its arguments from the JSON body, and its options from headers"
            _refuse_similar(unread, {*names, *map(_stem, arguments)}, advice)

    async def check_watch(self, request: Request, table: str) -> None:
        """Raise a ``Problem`` for a parameter that is repeated, or that looks like a filter which a watch lacks."""
        for name in _WATCH_PARAMETERS:
            if len(request.query_params.getlist(name)) > 1:
                raise Problem(Kind.MALFORMED_REQUEST, f"the URL has the parameter {name} twice; give it once")
        if unread := [name for name in _unread(request) if name not in _WATCH_PARAMETERS]:
            service = await self._description()
            rows = [[one.key, one.row] for one in service.tables if one.name in (table, f"{table}.records")]
            fields = _property_names(rows, service)
            # A scalar key has no name, so callers take the one that the methods use, as in ``?sku=tea``.
            parameters = {_stem(name) for one in service.methods for name in one.arguments["properties"]}
            names = {*_WATCH_PARAMETERS, *fields, *(name for name in parameters if not _USUAL_EXTRAS.fullmatch(name))}
            _refuse_similar(unread, names, "a watch takes after, and for a table key and prefix")

    async def _description(self) -> Description:
        """Return the service's description. It is costly, so it is kept until a deploy or an activation.

        A deploy restarts the node, which ends the connection. The query for the version makes the client notice that.
        """
        version = await self._connection.version()
        link = await self._connection.link()
        if link is not None and self._described is not None:
            known_link, service = self._described
            if known_link is link and service.version == version:
                return service
        service = await self._connection.describe()
        self._described = link, service
        return service


def _unread(request: Request) -> list[str]:
    """Return the parameters that ``authenticate`` has not looked up, except those that start with an underscore."""
    read = request.scope.get(_READ_KEY, ())
    return [name for name in request.query_params if name not in read and not name.startswith("_")]


def _stem(name: str) -> str:
    """Return a name without its case, separators and operator. So ``dryRun`` is ``dry_run``, and ``n[gt]`` is ``n``."""
    subject = re.split(r"__|[\[.:<>!]", name.lstrip("_"), maxsplit=1)[0]
    return re.sub(r"[\W_]", "", subject).lower()[:_STEM_CHARACTERS_MAX]


def _property_names(schemas: list[Any], service: Description) -> set[str]:
    """Return the stems of the properties in JSON Schemas, at any depth."""
    names: set[str] = set()
    unseen = {SCHEMA_PATH + name: schema for name, schema in service.schemas.items()}
    parts = list(schemas)
    for part in parts:
        if isinstance(part, list):
            parts += part
        elif isinstance(part, dict):
            properties = part.get("properties", {})
            names.update(map(_stem, properties))
            parts += [*properties.values(), unseen.pop(part.get("$ref", ""), None)]
            parts += [part.get(word) for word in ("anyOf", "oneOf", "allOf", "items", "prefixItems")]
    return names


def _refuse_similar(parameters: Collection[str], names: Collection[str], advice: str) -> None:
    similar_to = names if len(parameters) * len(names) <= _COMPARISONS_MAX else ()
    for parameter in parameters:
        stem = _stem(parameter)
        is_known = stem in names or _USUAL_OPTIONS.fullmatch(stem)
        if is_known or get_close_matches(stem, similar_to, 1, _MISSPELLING_SIMILARITY_MIN):
            raise Problem(
                Kind.MALFORMED_REQUEST,
                f"the URL has the parameter {parameter!r:.100}, which would have no effect; {advice}. The gateway "
                "ignores a parameter whose name starts with an underscore",
            )
