"""Releases a resource that a function would have returned, if that function fails first."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def on_error[*Arguments](release: Callable[[*Arguments], object], *arguments: *Arguments) -> Iterator[None]:
    """Call ``release(*arguments)`` if the block raises, is cancelled or is interrupted. The exception propagates."""
    try:
        yield
    except BaseException:
        release(*arguments)
        raise
