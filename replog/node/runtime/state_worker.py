"""Run the state store's jobs in a worker thread. ``state_jobs`` decides which job runs next."""

from collections.abc import Callable

import trio

from replog.node.interface.events import Event, StateJobDone
from replog.node.interface.state_store_jobs import Job
from replog.storage.state.interface import StateStore

from .threads import WorkerThread, worker_thread


class StateWorker:
    """Runs the state store's background jobs one at a time in a thread, and passes each result event to ``put``."""

    def __init__(self, store: StateStore, put: Callable[[Event], None]) -> None:
        self._store = store
        self._put = put
        self._has_job = trio.Event()
        self._job: Job | None = None

    def perform(self, job: Job) -> None:
        """Schedule a job. The previous job must have finished."""
        assert self._job is None, (job, self._job)
        self._job = job
        self._has_job.set()

    async def run(self) -> None:
        """Run jobs until cancelled. A job that is in flight at cancellation runs to completion."""
        with worker_thread() as thread:
            await self._run_jobs(thread)

    async def _run_jobs(self, thread: WorkerThread) -> None:
        while True:
            await self._has_job.wait()
            self._has_job = trio.Event()
            job = self._job
            assert job is not None
            try:
                result = await thread.run(job.perform, self._store)
                done = StateJobDone(job, result, None)
            except Exception as error:
                done = StateJobDone(job, None, error)
            await trio.lowlevel.checkpoint_if_cancelled()  # do not deliver the result to a node that has failed
            self._job = None
            self._put(done)
