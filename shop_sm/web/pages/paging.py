"""Links between the pages of a list.

The shop's cursors only lead forward. So a page's URL also carries a trail: the cursors of the pages before it.
"""

from typing import NamedTuple
from urllib.parse import urlencode

from starlette.datastructures import QueryParams

TRAIL_MAX = 20
"""The most cursors in a trail, which limits the length of a URL. At its end, the link back leads to the first page."""


class PageLinks(NamedTuple):
    """The URLs of the pages around this one. Each is empty if there is no such page.

    ``is_one_back`` is false if ``previous`` leads to the first page, because the trail has ended.
    """

    previous: str
    next: str
    is_one_back: bool


def page_links(path: str, query: QueryParams, name: str, next_cursor: str) -> PageLinks:
    """Return the links of a list whose cursor is the query parameter ``name``. They keep the other parameters."""
    trail_name = f"{name}_trail"
    cursor = query.get(name, "")
    trail = query.getlist(trail_name)
    others = [pair for pair in query.multi_items() if pair[0] not in (name, trail_name)]

    def url(*own: tuple[str, str]) -> str:
        return f"{path}?{urlencode([*others, *own])}".removesuffix("?")

    def as_trail(cursors: list[str]) -> list[tuple[str, str]]:
        return [(trail_name, one) for one in cursors[-TRAIL_MAX:]]

    if not cursor:
        previous = ""
    elif trail and trail[-1]:
        previous = url(*as_trail(trail[:-1]), (name, trail[-1]))
    else:
        previous = url()
    onward = url((name, next_cursor), *as_trail([*trail, cursor])) if next_cursor else ""
    return PageLinks(previous, onward, is_one_back=bool(trail))
