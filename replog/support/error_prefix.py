"""Names the setting that a ``ValueError`` is about."""

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def value_errors_about(subject: str) -> Iterator[None]:
    """Put ``subject`` before the message of a ``ValueError`` that the block raises."""
    try:
        yield
    except ValueError as error:
        raise ValueError(f"{subject}: {error}") from None
