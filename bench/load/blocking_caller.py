"""Calls a cluster through ``replog.blocking``, for ``bench blocking``.

    python -m PACKAGE.blocking_caller HOST:PORT,...

For each line ``WORK THREADS SECONDS`` on stdin, it prints the number of calls and the CPU seconds of this process.
"""

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import replog.blocking

from .put_machine import encode_put
from .typed_machine import TypedMachine

_VALUE = b"v" * 100


def _repeat(call: Callable[[], object], until_s: float) -> int:
    count = 0
    while time.monotonic() < until_s or not count:
        call()
        count += 1
    return count


def main(endpoints: list[str]) -> None:
    with replog.blocking.connect(endpoints) as client, ThreadPoolExecutor(64) as pool:
        works: dict[str, Callable[[], object]] = {
            "put": partial(client.submit, encode_put(b"key", _VALUE)),
            "get": partial(client.query, b"key"),
            "typed_put": partial(client.call, TypedMachine.put, "key", _VALUE),
        }
        for line in sys.stdin:
            work, threads, seconds = line.split()
            repeat = partial(_repeat, works[work], time.monotonic() + float(seconds))
            began_s = time.process_time()
            others = [pool.submit(repeat) for _ in range(int(threads) - 1)]
            count = repeat() + sum(other.result() for other in others)
            print(count, time.process_time() - began_s, flush=True)


if __name__ == "__main__":
    main(sys.argv[1].split(","))
