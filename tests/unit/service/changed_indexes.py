"""A service that adds, changes, rewrites and removes indexes, which the simulator deploys and rolls back.

Commands, timers and queries compare each lookup with a scan of the table. Run it with
 ``make sim-migration``.
"""

from datetime import timedelta

from attrs import frozen

import replog
from replog.service.context import current_frame
from replog.service.values import keys

TASKS = 12
mistakes = []
"""What any node of this process has got wrong, also in a query or a void batch. The next invariant reports it."""


@frozen
class Task:
    owner: int
    title: str
    tags: tuple[int, ...]


def task_of(number):
    return Task(number % 4, f"Title {number % 60}", tuple({number % 3, number % 5}) * (number % 7 > 0))


def pretend_large_table(is_large):
    """Use up the rows that a call may scan, so that it is refused if it needs an index that is not ready."""
    if is_large:
        current_frame("the test").scanned_rows += 10**9


def values_of(index, key, task):
    value = index._value_of(key, task) if index._takes_key else index._value_of(task)
    return value if index._has_items else [value]


class Old(replog.Service):
    tasks = replog.Table[int, Task]()
    kept = tasks.index(lambda task: task.owner)
    rewritten = tasks.index(lambda task: task.owner * 2)
    changed = tasks.index(lambda task: task.owner % 2)
    changed_unique = tasks.index(lambda task: task.title, unique=True)
    changed_items = tasks.index_each(lambda task: task.tags)
    changed_kind = tasks.index(lambda task: task.tags)
    removed = tasks.index(lambda task: len(task.title))

    @replog.command
    def save(self, key: int, number: int, is_large: bool) -> bool:
        """Store a few tasks, and return whether their titles were free."""
        pretend_large_table(is_large)
        for offset in range(1 + number % 4):
            own_key = (key + offset) % TASKS
            task = task_of(number + offset)
            is_taken = any(other.title == task.title for one, other in self.tasks.items() if one != own_key)
            try:
                self.tasks[own_key] = task
            except replog.Duplicate:
                mistakes.extend([] if is_taken else [f"the title of {task} is free"])
                return False
            mistakes.extend([f"the title of {task} is taken"] if is_taken else [])
        return True

    @replog.command
    def delete(self, key: int) -> None:
        self.tasks.pop(key % TASKS, None)

    @replog.command
    def look_up(self, is_large: bool) -> None:
        pretend_large_table(is_large)
        mistakes.extend(self.differences())

    @replog.command
    def look_up_later(self, is_large: bool) -> None:
        self.after(timedelta(seconds=1), self.look_up, is_large)

    @replog.query
    def read(self) -> None:
        mistakes.extend(self.differences())

    @replog.invariant
    def has_no_wrong_lookup(self):
        yield from self.differences()
        while mistakes:
            yield mistakes.pop()

    def differences(self):
        """Compare a scan and a count of each index with what its function gives for the rows."""
        rows = list(self.tasks.items())
        for index in type(self)._replog_layout.indexes:
            entries = sorted((keys.encode(value), key) for key, task in rows for value in values_of(index, key, task))
            expected = list(dict.fromkeys(key for _, key in entries))
            scanned = [key for key, _ in index.scan()]
            if scanned != expected or index.count() != len(expected):
                yield f"{index.name} has {scanned} and counts {index.count()}, and the table has {expected}"


class New(Old):
    tasks = replog.Table[int, Task]()
    kept = tasks.index(lambda row: row.owner)
    rewritten = tasks.index(lambda task: task.owner + task.owner)
    changed = tasks.index(lambda task: task.owner // 2)
    changed_unique = tasks.index(lambda task: task.title.lower(), unique=True)
    changed_items = tasks.index_each(lambda task: [*task.tags[1:], task.owner])
    changed_kind = tasks.index_each(lambda task: task.tags)
    removed = None
    added = tasks.index(lambda key, task: (task.owner, -key))
    added_items = tasks.index_each(lambda task: task.title.split())
