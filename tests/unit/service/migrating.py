"""A service for the simulator whose version 2 converts its rows, and keeps, changes, adds and drops an index.

The invariants compare every index with its table. Run it with ``make sim-migration``.
"""

import attrs

import replog
from replog.service.values import keys


def differences(table, index, value_of):
    expected = sorted(table.items(), key=lambda item: (keys.encode(value_of(item[1])), item[0]))
    found = list(index.scan())
    return [] if found == expected else [f"{index.name} has {found}, and the table has {expected}"]


def tags(person):
    """Equal to ``len`` except for one name, so that a command can turn a kept index into a changed one."""
    return 9 if person.name == "c" else len(person.name)


@attrs.frozen
class Person:
    name: str
    age: int


class First(replog.Service):
    people = replog.Table[int, tuple[str, int]]()
    kept = people.index(lambda row: row[0], unique=True)
    changed = people.index(lambda row: row[1])
    rarely_changed = people.index(lambda row: len(row[0]))
    dropped = people.index(lambda row: -row[1])

    @replog.command
    def save(self, number: int, name: str, age: int) -> None:
        self.people[number] = (name, age)

    @replog.command
    def remove(self, number: int) -> None:
        self.people.pop(number, None)

    @replog.query
    def named(self, name: str) -> list[int]:
        return [number for number, _ in self.kept.find(name)]

    @replog.invariant
    def indexes_match(self):
        yield from differences(self.people, self.kept, lambda row: row[0])
        yield from differences(self.people, self.changed, lambda row: row[1])
        yield from differences(self.people, self.rarely_changed, lambda row: len(row[0]))
        yield from differences(self.people, self.dropped, lambda row: -row[1])


class Second(replog.Service, version=2, previous=First):
    people = replog.Table[int, Person]()
    people.migrate(to=2, old=tuple[str, int], up=lambda row: Person(*row))
    kept = people.index(lambda person: person.name, unique=True)
    changed = people.index(lambda person: person.age % 3)
    rarely_changed = people.index(tags)
    added = people.index(lambda person: (person.age, person.name))

    @replog.command
    def save(self, number: int, name: str, age: int) -> None:
        self.people[number] = Person(name, age)

    @replog.command
    def remove(self, number: int) -> None:
        self.people.pop(number, None)

    @replog.query
    def named(self, name: str) -> list[int]:
        return [number for number, _ in self.kept.find(name)]

    @replog.invariant
    def indexes_match(self):
        yield from differences(self.people, self.kept, lambda person: person.name)
        yield from differences(self.people, self.changed, lambda person: person.age % 3)
        yield from differences(self.people, self.rarely_changed, tags)
        yield from differences(self.people, self.added, lambda person: (person.age, person.name))
