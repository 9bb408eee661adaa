"""Reads of the state from outside a slot.

Never: let a read see a part of a slot.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from replog.errors import StorageError
from replog.storage.state.interface import StateStore

from .state_access import Reader

_T = TypeVar("_T")


class Reading:
    """All of one state's, and what went wrong with the state in one of them."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.failure: StorageError | None = None
        self.misuse = ""

    def read(self, ask: Callable[[Reader], _T]) -> _T:
        """Each read has a view of its own, closed behind it: only the replica that was asked could go on with it."""
        view = Reader(self._store)
        try:
            return ask(view)
        finally:
            view.close()
            self.failure = self.failure or view.failure
            self.misuse = self.misuse or view.misuse
