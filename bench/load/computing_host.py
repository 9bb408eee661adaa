"""A program that embeds one replica, and computes in a thread on request, for ``bench hosting``.

    python -m bench.load.computing_host SECONDS CONFIG

After each SIGUSR1, a thread computes for ``SECONDS``, and writes its rate to a file beside ``CONFIG``.
"""

import signal
import sys
import time
from pathlib import Path

import trio

from .embedded_host import host


def compute(seconds: float) -> float:
    """Run Python code that never releases the GIL by itself, and return its steps per second."""
    steps = 0
    began_s = time.perf_counter()
    while not steps or time.perf_counter() < began_s + seconds:
        sum(number * number for number in range(200))
        steps += 1
    return steps / (time.perf_counter() - began_s)


async def _main(seconds: float, config: Path) -> None:
    with trio.open_signal_receiver(signal.SIGUSR1) as requests:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(host, config)
            async for _ in requests:
                config.with_suffix(".rate").write_text(str(await trio.to_thread.run_sync(compute, seconds)))


if __name__ == "__main__":
    trio.run(_main, float(sys.argv[1]), Path(sys.argv[2]))
