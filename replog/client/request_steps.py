"""Runs an operation of several requests, which is written once as a generator, on an async or a blocking client."""

from collections.abc import Awaitable, Callable, Generator
from typing import Any, cast

from replog.errors import ReplogError


async def run_steps[S, R](
    steps: Generator[S, Any, R], send: Callable[[S], Awaitable[Any]], errors: type[Exception] = ReplogError
) -> R:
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
        return cast("R", end.value)
    finally:
        steps.close()


def run_steps_blocking[R](steps: Generator[bytes, Any, R], send: Callable[[bytes], Any]) -> R:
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
        return cast("R", end.value)
