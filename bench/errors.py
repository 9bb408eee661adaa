"""Errors that prevent a benchmark from producing a result."""

from __future__ import annotations

from replog.errors import ReplogError


class BenchError(ReplogError):
    """A measurement could not be made; the message says why and what to do."""

    exit_code = 4


class ChildFailed(BenchError):
    """A child process of the benchmark failed. If it exited, the message ends with its last lines of output."""

    exit_code = 3
