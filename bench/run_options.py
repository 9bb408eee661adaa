"""Command-line options and argument types shared by all benchmarks."""

import inspect
import math
import os
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, get_type_hints

import attrs
from cyclopts import Parameter
from cyclopts.types import ExistingDirectory

from replog import NodeOptions
from replog.cli.kit import Seconds, parse_whole

from .errors import BenchError

DEFAULT_RESULTS = Path(__file__).parent / "results"
VALUE_BYTES_LARGEST = NodeOptions().command_bytes_max - 64
"""The largest value that fits in one put command, leaving space for the key."""


def read_names(text: str) -> tuple[str, ...]:
    """Split a comma-separated list such as ``kill,stop``. Raise ``ValueError`` if the list is empty."""
    names = tuple(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))
    if not names:
        raise ValueError(f"{text!r} must contain at least one value.")
    return names


def check_names(kind: str, names: Sequence[str], known: Collection[str]) -> None:
    """Raise ``BenchError`` unless all ``names`` are known. ``kind`` says what they name, such as ``row``."""
    if unknown := [name for name in names if name not in known]:
        raise BenchError(f"{', '.join(unknown)}: no such {kind}; choose from {', '.join(known)}.")


def read_numbers(text: str) -> tuple[int, ...]:
    """Parse a list such as ``1,16,64``. Raise ``ValueError`` if an item is not a positive integer."""
    try:
        return tuple(dict.fromkeys(read_count(part) for part in read_names(text)))
    except ValueError as error:
        raise ValueError(f"{error} Separate several values with commas, like 1,16,64.") from None


def read_count(text: str, least: int = 1) -> int:
    """Parse an integer that is at least ``least``. Raise ``ValueError`` for any other text."""
    try:
        count = parse_whole(text)
    except ValueError:
        count = least - 1
    if count < least:
        raise ValueError(f"{text!r} must be an integer of at least {least}.")
    return count


def _count(_type: Any, tokens: Sequence[Any]) -> int:
    return read_count(tokens[0].value)


def _count_or_none(_type: Any, tokens: Sequence[Any]) -> int:
    return read_count(tokens[0].value, least=0)


def _check_warmup(_type: Any, seconds: float) -> None:
    if not 0 <= seconds < math.inf:
        raise ValueError(f"the warm-up must be 0 or more seconds, such as 1.0, not {seconds}.")


def _check_value_bytes(_type: Any, sizes: int | tuple[int, ...]) -> None:
    largest = max(sizes) if isinstance(sizes, tuple) else sizes
    if largest > VALUE_BYTES_LARGEST:
        raise ValueError(
            f"a value of {largest:,} bytes does not fit into a command; use {VALUE_BYTES_LARGEST:,} bytes or fewer."
        )


def _numbers(_type: Any, tokens: Sequence[Any]) -> tuple[int, ...]:
    return read_numbers(",".join(token.value for token in tokens))


def _names(_type: Any, tokens: Sequence[Any]) -> tuple[str, ...]:
    return read_names(",".join(token.value for token in tokens))


Count = Annotated[int, Parameter(converter=_count, n_tokens=1, accepts_keys=False)]
CountOrZero = Annotated[int, Parameter(converter=_count_or_none, n_tokens=1, accepts_keys=False)]
"""A count option for which 0 skips that part of the benchmark."""
Numbers = Annotated[
    tuple[int, ...], Parameter(converter=_numbers, n_tokens=1, negative=(), accepts_keys=False, metavar="N,...")
]
Names = Annotated[
    tuple[str, ...], Parameter(converter=_names, n_tokens=1, negative=(), accepts_keys=False, metavar="NAME,...")
]

ValueBytes = Annotated[Count, Parameter(validator=_check_value_bytes)]
ValuesBytes = Annotated[Numbers, Parameter(validator=_check_value_bytes)]
"""A list of value sizes in bytes, each of which must fit in one command."""

WithTls = Annotated[
    bool, Parameter(name="--tls", negative=(), show_default=False, help="Use TLS for peer and client connections.")
]


def _check_writable(folder: Path) -> None:
    """Raise ``BenchError`` unless the directory, or its nearest existing ancestor, is writable."""
    place = next(place for place in (folder, *folder.parents) if place.exists())
    if not place.is_dir() or not os.access(place, os.W_OK):
        raise BenchError(f"cannot write a result file to {folder}; choose another directory with --results.")


@Parameter(name="*")
@attrs.frozen(kw_only=True)
class RunOptions:
    """The duration, repetitions and directories of a benchmark run."""

    rounds: Count = 5
    """Number of times each workload is measured; the table shows the median and the range."""
    seconds: Seconds = 6.0
    """Duration of each measurement in seconds."""
    warmup: Annotated[float, Parameter(validator=_check_warmup)] = 1.0
    """Seconds of unmeasured load before each measurement."""
    results: Path = DEFAULT_RESULTS
    """Directory for the result file."""
    data: ExistingDirectory = Path("/var/tmp")
    """Directory for the clusters' temporary data; put it on the disk that you want to measure."""
    python: str | None = None
    """Python interpreter for the replicas, the load generator and PySyncObj; defaults to the current one."""
    as_json: Annotated[bool, Parameter(name="--json", negative=())] = False
    """Print one JSON object per line instead of a table."""

    def settings(self, **others: Any) -> dict[str, Any]:
        """Return the run's settings, merged with ``others``, for the result file."""
        return {"rounds": self.rounds, "seconds": self.seconds, "warmup_s": self.warmup, **others}

    @contextmanager
    def data_folder(self) -> Iterator[Path]:
        """Yield a temporary directory under ``--data``. ``/tmp`` is avoided because it is often in memory.

        Raises:
            BenchError: The results directory is not writable. This is checked first, so that no long run is wasted.
        """
        _check_writable(self.results)
        with tempfile.TemporaryDirectory(prefix="replog-bench-", dir=self.data, ignore_cleanup_errors=True) as folder:
            yield Path(folder)


def with_own_defaults[Command: Callable[..., int]](command: Command) -> Command:
    """Make a subcommand's own ``RunOptions`` defaults apply to the options that the command line omits.

    As soon as one option is given, the parser builds a new ``RunOptions`` from the class defaults, so ``--json`` would
    turn a one-hour run into six seconds. This decorator gives the subcommand a subclass with its own defaults, which
    also appear in its help.
    """
    own = inspect.signature(command).parameters["options"].default
    fields = {
        name: attrs.field(default=getattr(own, name), type=kind)
        for name, kind in get_type_hints(RunOptions, include_extras=True).items()
    }
    own_class = attrs.make_class(
        RunOptions.__name__, fields, bases=(RunOptions,), frozen=True, kw_only=True, slots=True
    )
    command.__annotations__["options"] = own_class
    return command
