"""A service that renames a field, changes a default and drops two fields, which the simulator deploys and rolls back.

Each row has a checksum of the fields that both builds know, so an invariant notices a value that either misreads. Run
it with ``make sim-migration``.
"""

from datetime import timedelta
from typing import Annotated

from attrs import frozen

import replog

from .migrating import differences


@frozen
class OldTask:
    assignee: int
    checksum: int
    fax: str
    retries: int = 3
    note: str = ""


@replog.dropped("note", fax="none")
@frozen
class Task:
    owner: Annotated[int, replog.Stored("assignee")]
    checksum: int
    retries: Annotated[int, replog.Stored(default=3)] = 5


def retries_of(number):
    return (3, 5, 7)[number % 3]


class Old(replog.Service):
    tasks = replog.Table[int, OldTask]()
    by_owner = tasks.index(lambda task: task.assignee)

    @replog.command
    def save(self, key: int, owner: int, number: int) -> None:
        retries = retries_of(number)
        self.tasks[key % 8] = OldTask(owner % 4, owner % 4 * 10 + retries, "123", retries, "text" * (number % 2))

    @replog.command
    def rewrite_later(self, key: int) -> None:
        self.after(timedelta(seconds=1), self.rewrite, key % 8)

    @replog.command
    def rewrite(self, key: int) -> None:
        if key in self.tasks:
            self.tasks[key] = self.tasks[key]

    @replog.query
    def keys_of(self, owner: int) -> list[int]:
        return [key for key, _ in self.by_owner.find(owner % 4)]

    @replog.invariant
    def is_read_as_written(self):
        yield from differences(self.tasks, self.by_owner, lambda task: task.assignee)
        yield from (repr(task) for task in self.tasks.values() if task.checksum != task.assignee * 10 + task.retries)


class New(Old):
    replog_sim_earlier_code = Old
    tasks = replog.Table[int, Task]()
    by_owner = tasks.index(lambda task: task.owner)

    @replog.command
    def save(self, key: int, owner: int, number: int) -> None:
        retries = retries_of(number)
        self.tasks[key % 8] = Task(owner % 4, owner % 4 * 10 + retries, retries)

    @replog.invariant
    def is_read_as_written(self):
        yield from differences(self.tasks, self.by_owner, lambda task: task.owner)
        yield from (repr(task) for task in self.tasks.values() if task.checksum != task.owner * 10 + task.retries)
