"""Runs seeds in worker processes."""

import gc
import multiprocessing
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from replog.errors import ConfigError

_GC_THRESHOLD: Final = 100_000
"""The garbage collection threshold in worker processes. A typical seed retains fewer objects."""


@contextmanager
def results_of[R](run: Callable[[int], R], seeds: range, processes: int | None) -> Iterator[Iterator[R]]:
    """Yield the results of ``run`` for the seeds, in any order. Leaving the block ends the workers.

    Raises:
        ConfigError: ``seeds`` is empty, or ``processes`` is less than 1.
    """
    if processes is not None and processes < 1:
        raise ConfigError(f"the number of processes must be at least 1, not {processes}. Omit it to use all cores.")
    if not seeds:
        raise ConfigError("the seed range is empty. Use --seeds A:B with A less than B.")
    count = min(processes or os.cpu_count() or 1, len(seeds))
    if count == 1:
        yield map(run, seeds)
        return
    pool = multiprocessing.get_context("spawn").Pool(count, _init_worker)
    try:
        yield pool.imap_unordered(partial(_run_in_worker, run), seeds)
    finally:
        pool.terminate()
        pool.join()


def _init_worker() -> None:
    """Initialise a worker process.

    Workers ignore SIGINT, because the parent handles it and terminates them. Most objects survive until their seed
    ends, so garbage collection is deferred until then.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.freeze()
    gc.set_threshold(_GC_THRESHOLD)


def _run_in_worker[R](run: Callable[[int], R], seed: int) -> R:
    result = run(seed)
    gc.collect()
    return result
