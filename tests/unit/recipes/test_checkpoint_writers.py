"""A checkpoint describes its writer's classes in little space, and a reader finds each field that it lacks."""

from dataclasses import make_dataclass
from random import Random
from typing import Literal

import pytest

from replog.recipes.checkpoint import Writer
from replog.service.values.annotations import Resolver
from replog.service.values.unknown_fields import field_graph


def writer_of(hint, scope=()):
    return Writer(fields=field_graph(Resolver(dict(scope)).shape(hint, "")))


def linked(links, name="Node"):
    """Return the writer of the first of some classes. ``links`` has a dict from field to class number for each."""
    classes = {
        f"{name}{number}": make_dataclass(f"{name}{number}", [(key, f"list[{name}{to}]") for key, to in own.items()])
        for number, own in enumerate(links)
    }
    return writer_of(classes[f"{name}0"], classes)


def paths(links, start=0, depth=9):
    steps = links[start].items() if depth else ()
    return {"", *(key + rest for key, to in steps for rest in paths(links, to, depth - 1))}


def test_the_size_is_linear_for_classes_that_contain_each_other():
    assert len(linked([{f"f{to}": to for to in range(7)}] * 7).fields) == 2 * 7 * 7


def test_a_reader_lacks_a_field_exactly_if_it_lacks_a_path():
    random = Random(0)
    models = [[{key: random.randrange(3) for key in "ab" if random.random() < 0.7} for _ in "123"] for _ in range(15)]
    writers = [(linked(links, f"Class{number}_"), paths(links)) for number, links in enumerate(models)]
    for own, own_paths in writers:
        for other, other_paths in writers:
            assert bool(own.lacks(other)) == bool(other_paths - own_paths)


@pytest.mark.parametrize(
    ("old", "new", "path"),
    [
        (Literal["a"], Literal["a", "b"], "value == 'b'"),
        (list[int | str], list[int | str | bytes], "value[0](bytes)"),
        (dict[str, int], dict[str, int] | None, "value == None"),
    ],
)
def test_only_the_older_type_lacks_something(old, new, path):
    assert (writer_of(old).lacks(writer_of(new)), writer_of(new).lacks(writer_of(old))) == (path, "")
