"""``Link``: chooses the driver that does a lease's I/O: tasks for an async client, threads for a blocking one."""

import os
from collections.abc import Callable, Iterable

from replog import blocking
from replog.client import Client
from replog.recipes.queue_interface import QueueInterface

from .job_batcher import JobBatcher
from .lease_machine import LeaseMachine
from .lease_sandbox import SandboxTaskDriver, SandboxThreadDriver
from .lease_tasks import TaskDriver
from .lease_threads import ThreadDriver


class Link:
    """An async or a blocking client, with its driver. Asking for the other kind of driver raises ``TypeError``."""

    def __init__(self, client: Client | blocking.Client) -> None:
        if not isinstance(client, (Client, blocking.Client)):
            raise TypeError(
                f"client must be a replog client, an embedded replica or a sandbox, not {type(client).__name__}"
            )
        self._driver: TaskDriver | ThreadDriver
        if (sandbox := getattr(client, "_replog_sandbox", None)) is not None:
            self._driver = SandboxTaskDriver(sandbox) if isinstance(client, Client) else SandboxThreadDriver(sandbox)
        else:
            self._driver = TaskDriver(client) if isinstance(client, Client) else ThreadDriver(client)
        self.now_s = self._driver.now_s
        self.give_back_at = self._driver.give_back_at
        self._client = client
        self._is_sandbox = sandbox is not None

    def batcher_for(self, queue: QueueInterface) -> JobBatcher | None:
        """Return what the client's workers on ``queue`` share. A sandbox answers at once, so it has no batches."""
        if self._is_sandbox:
            return None
        batchers: dict[object, JobBatcher] = vars(self._client).setdefault("_replog_batchers", {})
        key = os.getpid(), queue.finish_and_take  # a forked child must not wait for the threads of its parent
        return batchers.get(key) or batchers.setdefault(key, JobBatcher(queue, self.now_s))

    def give_back_soon(self, unused: Callable[[], Iterable[LeaseMachine]]) -> None:
        """Give back leases from synchronous code: at once with a blocking client, and otherwise in the background."""
        if isinstance(self._driver, TaskDriver):
            self.give_back_at(self.now_s(), unused)
        else:
            for machine in unused():
                self._driver.give_back(machine)

    def tasks(self) -> TaskDriver:
        """Return the driver for ``async with`` and ``async for``."""
        if not isinstance(self._driver, TaskDriver):
            raise TypeError("this lock or queue was given a blocking client; use `with` or `for`")
        return self._driver

    def threads(self) -> ThreadDriver:
        """Return the driver for ``with`` and ``for``."""
        if not isinstance(self._driver, ThreadDriver):
            raise TypeError("this lock or queue was given an async client; use `async with` or `async for`")
        return self._driver
