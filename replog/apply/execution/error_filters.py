"""Disables the warning filters that raise, so that a replica run with ``-W error`` replies like the others.

The host program's other threads may add filters meanwhile, so the list is never copied and written back. Each error
filter is replaced with a placeholder that matches no warning, and later takes that place again.

The list is changed in place. Another thread may swap it out and back (``warnings.catch_warnings``), and the list that
it restores must contain the error filters again.
"""

import warnings
from contextlib import suppress
from typing import Any

type _Filter = tuple[Any, ...]
"""An entry of ``warnings.filters``: action, message, category, module and line."""


class _NeverIssued(Warning):
    """The category of a placeholder."""


class ErrorFilters:
    """The warning filters with the action ``error``. Only one thread at a time may call the methods."""

    def __init__(self) -> None:
        self._filters: list[_Filter] = []
        """The list in which the filters are disabled."""
        self._filters_seen: list[_Filter] = []
        """A copy of the filters from which ``_raising`` was computed."""
        self._raising: list[_Filter] = []
        """The error filters among ``_filters_seen``. They are cached, because ``disable`` runs for every slot."""
        self.disabled: list[tuple[_Filter, _Filter]] = []
        """Each placeholder, with the filter that it stands for."""

    def disable(self) -> None:
        """Replace each error filter with a placeholder."""
        self._filters = warnings.filters  # type: ignore[assignment]  # It is a list.
        if self._filters != self._filters_seen:
            self._filters_seen = list(self._filters)
            self._raising = [rule for rule in self._filters_seen if rule[0] == "error"]
        for rule in self._raising:
            placeholder = ("ignore", None, _NeverIssued, None, len(self.disabled))
            self.disabled.append((placeholder, rule))
            self._replace(rule, placeholder)

    def restore(self) -> None:
        """Put the error filters back, unless the program has reset its filters meanwhile."""
        for placeholder, rule in self.disabled:
            if rule in self._filters:  # It was added again meanwhile. Copies must not pile up.
                self._remove(placeholder)
            else:
                self._replace(placeholder, rule)
        self.disabled.clear()

    def _replace(self, old: _Filter, new: _Filter) -> None:
        # An assignment by index could overwrite another filter, if a thread inserts one after the index is known.
        with suppress(ValueError):  # The program has removed it.
            self._filters.insert(self._filters.index(old), new)
        self._remove(old)

    def _remove(self, rule: _Filter) -> None:
        with suppress(ValueError):
            self._filters.remove(rule)
