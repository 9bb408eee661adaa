"""Splitting of a sequence into requests of a limited size."""

import sys
from collections.abc import Callable, Iterable
from typing import Any


def size_groups[T](
    items: Iterable[T], size_of: Callable[[T], int], bytes_max: int, count_max: int = sys.maxsize
) -> list[list[T]]:
    """Split ``items`` in order into groups within both limits. An item above ``bytes_max`` gets a group of its own."""
    groups: list[list[T]] = []
    free_bytes = -1  # the first item starts a group
    for item in items:
        size_bytes = size_of(item)
        if size_bytes > free_bytes or len(groups[-1]) == count_max:
            groups.append([])
            free_bytes = bytes_max
        groups[-1].append(item)
        free_bytes -= size_bytes
    return groups


def change_groups(
    changes: Iterable[Any], bytes_max: int, count_max: int = sys.maxsize
) -> list[list[tuple[bytes, bytes | None]]]:
    """Split the changes of a watch into groups of keys and values, as ``size_groups`` does."""
    pairs = [(change.key, change.value) for change in changes]
    return size_groups(pairs, _pair_bytes, bytes_max, count_max)


def _pair_bytes(pair: tuple[bytes, bytes | None]) -> int:
    key, value = pair
    return len(key) + len(value or b"")
