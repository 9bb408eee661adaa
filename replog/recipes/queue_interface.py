"""``QueueInterface``: everything that a worker uses of its ``Queue``."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import attrs

from replog.service.values.value_codecs import Shape

from .job import Job, JobState

_Command = Callable[..., object]


@attrs.frozen(kw_only=True, eq=False)
class QueueInterface:
    """The settings, codecs and commands of a queue, as the worker's version of the service declares them.

    A worker only encodes calls of the commands. ``Queue`` describes them.

    Attributes:
        name: The queue's path in its service.
        row_version: The version of the jobs' type.
        decode_job: Decodes a stored job. The class of its value can raise any exception.
        result_shape: Returns the codec of the results, which is ``NONE`` if the queue declares none.
        count_row: Selects the number of jobs in a state, for ``watch``.
        idle_row: Selects the row of an idle taker, for ``watch``.
    """

    name: str
    lease: timedelta
    attempts_max: int
    row_version: int
    decode_job: Callable[[bytes], Job[Any]]
    result_shape: Callable[[], Shape]
    count_row: Callable[[JobState], object]
    idle_row: Callable[[str], object]

    take: _Command
    extend: _Command
    withdraw: _Command
    ack: _Command
    complete: _Command
    fail: _Command
    release: _Command
    next: _Command
    renew: _Command
    exchange: _Command
    finish_and_take: _Command
