"""Finds the names that earlier code gave a timer, when an argument was an ``int`` that is now a ``float``.

That change needs no declaration, and the pending timers still fire. But a timer's name contains its encoded arguments,
and 1 is encoded differently from 1.0. ``cancel`` would miss such a timer, and ``after`` would add a second one.

No replicated record says which types have changed. So each ``float`` in the parameters' types is a *place* that may
have been an ``int``, and the candidates are the names with whole numbers as ints in some of those places.

The candidates can miss a timer that has whole numbers in five or more places. They include its name only if exactly one
of those was an ``int`` when it was set, or if all were.
"""

from collections.abc import Callable, Iterator
from itertools import combinations
from typing import Any, Final

from replog.service.calls.methods import Method
from replog.service.values import value_codecs
from replog.service.values.record_codecs import Record
from replog.service.values.value_codecs import INT, Float, Shape, pack, unpack

COMBINED_PLACES_MAX: Final = 4
"""With whole numbers in more places, only each place alone and all together are tried. Each try is one lookup."""

type _Place = tuple[str | int | Record, ...]
"""A parameter, and the records, fields or positions that lead to a value in it.

All items of a collection have one place, and so have all levels of a recursive record.
"""


def names_with_ints(method: Method, name: bytes) -> Iterator[bytes]:
    """Yield the other names that the timer ``name`` of ``method`` may have been set under."""
    arguments = unpack(name)[1]

    def spelled(was_int: Callable[[_Place], bool]) -> dict[str, Any]:
        return {key: _spelled(method.parameters[key], one, (key,), was_int) for key, one in arguments.items()}

    places: dict[_Place, bool] = {}
    spelled(lambda place: places.setdefault(place, False))
    tries_all_combinations = len(places) <= COMBINED_PLACES_MAX
    sizes = range(1, len(places) + 1) if tries_all_combinations else (1, len(places))
    for size in sizes:
        for chosen in combinations(places, size):
            yield pack((method.name, spelled(chosen.__contains__)))


def _spelled(shape: Shape, plain: Any, place: _Place, was_int: Callable[[_Place], bool]) -> Any:
    """Return plain data in which each whole float is an int if ``was_int`` says so for its place."""

    def inner(part: Shape, value: Any, step: str | int) -> Any:
        return _spelled(part, value, (*place, step), was_int)

    match shape:
        case _ if plain is None:
            return None
        case Float():
            return INT.unstructure(int(plain)) if plain.is_integer() and was_int(place) else plain
        case Record():
            place = (*place[: place.index(shape)], shape) if shape in place else (*place, shape)
            fields = shape.shapes
            return {key: inner(fields[key], value, key) if key in fields else value for key, value in plain.items()}
        case value_codecs.Nullable():
            return inner(shape.parts[0], plain, 0)
        case value_codecs.Union():
            tag, value = plain
            return tag, inner(shape.member(tag), value, tag)
        case value_codecs.Items():
            items = [inner(shape.parts[0], item, 0) for item in plain]
            return sorted(items, key=value_codecs._sort_key) if shape.classes[0] in (set, frozenset) else items
        case value_codecs.Fixed():
            return [inner(part, plain[at], at) for at, part in enumerate(shape.parts)]
        case value_codecs.Pairs():
            pairs = ([inner(part, pair[at], at) for at, part in enumerate(shape.parts)] for pair in plain)
            return sorted(pairs, key=lambda pair: value_codecs._sort_key(pair[0]))
    return plain
