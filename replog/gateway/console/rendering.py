"""Renders the console's templates, and serves its static files.

Every value in a page may be a user's text. Templates escape everything, and the Content Security Policy lets only the
console's own script and style sheet run.
"""

import json
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import cache
from importlib.resources import files
from typing import Any, Final
from urllib.parse import urlencode

import jinja2
from starlette.responses import HTMLResponse, Response

CELL_CHARACTERS_MAX: Final = 120
"""A longer value is cut off in a list. The page of its row has all of it."""
STATIC_TYPES: Final = {"console.css": "text/css", "console.js": "text/javascript", "icon.svg": "image/svg+xml"}
_HEADERS: Final = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "referrer-policy": "same-origin",
}
_INVISIBLE: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u200b\u202a-\u202e\u2066-\u2069\ud800-\udfff\ufeff]")
"""Control characters, characters that reorder the text around them, and halves of surrogate pairs."""


def render(template: str, status: int = 200, **values: Any) -> Response:
    return HTMLResponse(_environment().get_template(f"{template}.html").render(values), status, _HEADERS)


def static_file(name: str) -> Response:
    content = files(__package__).joinpath("static", name).read_bytes()
    return Response(content, headers=_HEADERS, media_type=STATIC_TYPES[name])


@cache
def _environment() -> jinja2.Environment:
    environment = jinja2.Environment(
        loader=jinja2.PackageLoader(__package__),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        finalize=_visible,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.filters |= {"json": _json_text, "short": _short, "utc": _utc_text, "grouped": "{:,}".format}
    environment.globals["link"] = _link
    return environment


def _visible(value: object) -> object:
    """Replace the invisible characters of a text with JSON escapes, so that a stored value cannot mislead the reader.

    The output of a template macro is ``Markup`` and stays as it is, because its values were already replaced.
    """
    if type(value) is not str:
        return value
    return _INVISIBLE.sub(lambda found: f"\\u{ord(found[0]):04x}", value)


def _json_text(data: object, indent: int | None = None) -> str:
    return json.dumps(data, ensure_ascii=False, indent=indent)


def _short(text: str) -> str:
    return text if len(text) <= CELL_CHARACTERS_MAX else f"{text[:CELL_CHARACTERS_MAX]}…"


def _utc_text(time: str) -> str:
    """Shorten a time in ISO 8601 to whole seconds in UTC."""
    try:
        return datetime.fromisoformat(time).astimezone(UTC).isoformat(" ", "seconds").removesuffix("+00:00")
    except ValueError, OverflowError:  # a timer can be set beyond the year 9999
        return time


def _link(page: str, kept: Mapping[str, str] = {}, **changed: str | None) -> str:
    parameters = {**kept, **changed}
    return f"{page}?{urlencode({name: value for name, value in parameters.items() if value is not None})}"
