"""Parsing of command-line option values."""

from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

import pytest
from cyclopts import Parameter

from replog.cli.app import _COMMANDS, _GROUPS
from replog.cli.kit import parse_endpoints
from replog.cli.kit.options import parse_range
from replog.cli.node.init import parse_members
from replog.errors import ConfigError
from replog.storage.datadir.create import cluster_bytes
from shop_sm.cli.app import GROUPS as SHOP_GROUPS
from shop_sm.cli.app import WORDS as SHOP_WORDS
from tests.repository.imports import files


def test_endpoints_are_split_stripped_and_deduplicated() -> None:
    """Spaces, duplicates and a trailing comma in an endpoint list are ignored."""
    assert parse_endpoints("a:1, b:2 ,a:1,") == ("a:1", "b:2")


def test_a_range_excludes_its_end() -> None:
    """``A:B`` is half-open like Python's ``range``, and a single number is a range of one."""
    assert parse_range("0:2000") == range(2000)
    assert parse_range("7") == range(7, 8)


@pytest.mark.parametrize("text", ["", "a:b", "5:5", "9:3", "-2:4", "1:2:3"])
def test_an_invalid_range_is_rejected(text: str) -> None:
    """An empty, negative or malformed range raises an error instead of selecting nothing."""
    with pytest.raises(ValueError, match="A:B"):
        parse_range(text)


def test_a_cluster_id_is_derived_from_the_cluster_name() -> None:
    """A cluster id is the hash of the name, unless the name is itself 32 hexadecimal digits."""
    assert cluster_bytes("shop-prod").hex() == "ccc2a4ff4e333a302f71c6ce76ccf24e"  # data directories store it
    assert cluster_bytes("shop-prod") != cluster_bytes("shop-test")
    assert cluster_bytes("e4" * 16) == bytes.fromhex("e4" * 16)


def test_members_are_sorted_by_node_id() -> None:
    """Members are sorted by node id, whatever their order on the command line."""
    assert list(parse_members(["n3=c:3", "1=a:1", "n2=b:2"]).items()) == [(1, "a:1"), (2, "b:2"), (3, "c:3")]
    with pytest.raises(ConfigError, match="'n1' is not node=host:port"):
        parse_members(["n1"])


def _commands() -> list[Callable[..., object]]:
    """Return the functions that implement the subcommands of ``replog``, ``shop`` and ``bench``."""
    targets = [target for _, _, target, _ in _COMMANDS] + [target for *_, inner in _GROUPS for _, target, _ in inner]
    places = [f"replog.cli.{target}" for target in targets]
    places += [f"shop_sm.cli.{group}:{word}_{group}" for group, (_, words) in SHOP_GROUPS.items() for word in words]
    places += [f"shop_sm.cli.{word}:{word}" for word in SHOP_WORDS]
    modules = [path.stem for path in files("bench/commands") if path.stem != "__init__"]
    places += [f"bench.commands.{name}:{name}" for name in modules]
    functions = [getattr(import_module(place.partition(":")[0]), place.partition(":")[2], None) for place in places]
    return [function for function in functions if function is not None]


def _flat(hint: Any) -> list[Any]:
    """Flatten nested ``Annotated`` and union hints into a list of their types and metadata."""
    if get_origin(hint) is Annotated or isinstance(hint, UnionType) or get_origin(hint) is Union:
        return [part for inner in get_args(hint) for part in _flat(inner)]
    return [hint]


@pytest.mark.slow
@pytest.mark.parametrize("command", _commands(), ids=lambda command: f"{command.__module__}.{command.__name__}")
def test_every_numeric_option_has_a_converter_or_validator(command: Callable[..., object]) -> None:
    """Each numeric option needs a converter or validator, because cyclopts accepts nan and rounds fractional counts."""
    hints = get_type_hints(command, include_extras=True, localns={"Path": Path})
    for name, hint in hints.items():
        said = _flat(hint)
        if name != "return" and {int, float} & {part for part in said if isinstance(part, type)}:
            assert any(isinstance(part, Parameter) and (part.converter or part.validator) for part in said), name


def test_a_cluster_name_that_is_not_valid_unicode_is_refused() -> None:
    """A name that is not valid Unicode is refused, because its cluster id would depend on the terminal's encoding."""
    with pytest.raises(ConfigError, match="not valid Unicode"):
        cluster_bytes("a\udcff")
