"""``QueueInterface``: everything that a worker uses of its ``Queue``."""

from collections.abc import Callable
from typing import Any

import attrs

from replog.service.values.value_codecs import Shape

from .job import Job

type _Command = Callable[..., object]


@attrs.frozen(kw_only=True, eq=False)
class QueueInterface:
    """The settings, codecs and commands of a queue, as the worker's version of the service declares them.

    A worker only encodes calls of the commands. ``Queue`` describes them.

    Attributes:
        name: The queue's path in its service.
        decode_job: Decodes a stored job. The class of its value can raise any exception.
        result_shape: Returns the codec of the results, which is ``NONE`` if the queue declares none.
        idle_row: Selects the row of an idle taker, for ``watch``.
    """

    name: str
    attempts_max: int
    decode_job: Callable[[bytes], Job[Any]]
    result_shape: Callable[[], Shape]
    idle_row: Callable[[str], object]

    withdraw: _Command
    ack: _Command
    complete: _Command
    fail: _Command
    release: _Command
    next: _Command
    renew: _Command
    exchange: _Command
    finish_and_take: _Command
