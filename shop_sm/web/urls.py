"""URLs that contain IDs. An imported ID, such as ``#1001`` or ``JUG 01/W``, must be escaped to stay one segment."""

from urllib.parse import quote, unquote

from starlette.routing import Match, Route
from starlette.types import Scope


def segment(name: str) -> str:
    """Escape an ID for use as one segment of a path."""
    return quote(name, safe=":@+")


def path_of(scope: Scope) -> str:
    """Return a request's path with every segment escaped in the same way as by ``segment``."""
    parts = scope["raw_path"].decode("latin-1").split("/")
    return "/".join(segment(unquote(part)) for part in parts)


class SegmentRoute(Route):
    """A route whose parameters may contain ``%2F``. Starlette decodes it first, and would see two segments."""

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        if b"%2f" not in scope["raw_path"].lower():
            return super().matches(scope)
        match, found = super().matches({**scope, "path": path_of(scope)})
        return match, {
            **found,
            "path_params": {key: unquote(text) for key, text in found.get("path_params", {}).items()},
        }
