"""Runs an operation of several requests, which is written once as a generator, on an async or a blocking client."""

from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeVar, cast

from replog.errors import ReplogError

_R = TypeVar("_R")
_S = TypeVar("_S")


async def run_steps(
    steps: Generator[_S, Any, _R], send: Callable[[_S], Awaitable[Any]], errors: type[Exception] = ReplogError
) -> _R:
    """Send each request that ``steps`` yields, and resume it with the answer or error. Return its result."""
    try:
        request = next(steps)
        while True:
            try:
                answer = await send(request)
            except errors as error:
                request = steps.throw(error)
            else:
                request = steps.send(answer)
    except StopIteration as end:
        return cast("_R", end.value)
    finally:
        steps.close()


def run_steps_blocking(steps: Generator[bytes, Any, _R], send: Callable[[bytes], Any]) -> _R:
    """Do what ``run_steps`` does, with a blocking ``send``."""
    try:
        request = next(steps)
        while True:
            try:
                answer = send(request)
            except ReplogError as error:
                request = steps.throw(error)
            else:
                request = steps.send(answer)
    except StopIteration as end:
        return cast("_R", end.value)
