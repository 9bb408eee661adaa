"""Parsing of the arguments that several commands take."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager

from replog.errors import ConfigError
from replog.paxos.ballot import NodeId, node_name, parse_node
lazy from replog.client import Consistency


@contextmanager
def as_usage_error(template: str = "{}") -> Iterator[None]:
    """Report the block's ``ValueError`` as a mistake in the command line. Its text replaces ``{}`` in ``template``."""
    try:
        yield
    except ValueError as error:
        raise ConfigError(template.format(error)) from None


def node_option(text: str) -> NodeId:
    """Parse a node's name, such as ``n1``."""
    with as_usage_error():
        return parse_node(text)


def check_at_least(option: str, value: int | None, least: int, advice: str = "") -> None:
    """Raise ``ConfigError`` if an option is given and below ``least``. The message ends with ``advice``."""
    if value is not None and value < least:
        raise ConfigError(f"{option} must be at least {least}, not {value}{advice}.")


def consistency_of(*, stale: bool) -> Consistency:
    """Return the consistency of reads that the option ``--stale`` selects."""
    return "stale" if stale else "linearizable"


def by_name(members: Mapping[NodeId, str]) -> dict[str, str]:
    """Return the members' addresses by names such as ``n1``."""
    return {node_name(node): address for node, address in members.items()}


def member_options(members: Mapping[NodeId, str]) -> list[str]:
    """Return the ``--member`` options that name these members."""
    return [*("--member", f"{name}={address}") for name, address in by_name(members).items()]


def parse_pairs(texts: Iterable[str], form: str = "NAME=VALUE", advice: str = "") -> dict[str, str]:
    """Split each text at its first ``=``. ``NAME:`` keeps its colon, and counts as a repeat of ``NAME``.

    Raises:
        ConfigError: A text does not have the ``form``, or a name occurs twice. The message ends with ``advice``.
    """
    pairs: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not (name and equals):
            raise ConfigError(f"the argument {text!r:.100} must have the form {form}{advice}.")
        bare = name.removesuffix(":")
        if pairs.keys() & {bare, f"{bare}:"}:
            raise ConfigError(f"the argument {text!r:.100} is given twice{advice}.")
        pairs[name] = value
    return pairs
