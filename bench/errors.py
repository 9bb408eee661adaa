"""Errors that prevent a benchmark from producing a result."""

from replog.errors import ReplogError


class BenchError(ReplogError):
    """A measurement could not be made; the message says why and what to do."""

    exit_code = 4


class WrongResult(BenchError):
    """A system under test did not do what the load asked for, so its rate means nothing."""

    exit_code = 3


class ChildFailed(BenchError):
    """A child process of the benchmark failed. If it exited, the message ends with its last lines of output."""

    exit_code = 3
