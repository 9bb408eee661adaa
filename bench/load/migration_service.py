"""The services of ``bench migration``: version 2 converts the rows, and keeps, changes or adds an index."""

import attrs

import replog


def email_of(number: int) -> str:
    """Return a row's email address. The addresses are not in the order of the keys, as real ones are not."""
    return f"{number * 2654435761 % 2**32:08x}@example.org"


@attrs.frozen
class Person:
    email: str
    visits: int


class People(replog.Service):
    people = replog.Table[int, tuple[str, int]]()
    by_email = people.index(lambda row: row[0], unique=True)

    @replog.command
    def add(self, first: int, stop: int) -> None:
        for number in range(first, stop):
            self.people[number] = (email_of(number), 0)

    @replog.query
    def find(self, email: str) -> list[int]:
        return [number for number, _ in self.by_email.find(email)]


class _Converted:
    people: replog.Table[int, Person]
    by_email: replog.Index[int, Person, str]

    @replog.command
    def add(self, first: int, stop: int) -> None:
        for number in range(first, stop):
            self.people[number] = Person(email_of(number), 0)

    @replog.query
    def find(self, email: str) -> list[int]:
        return [number for number, _ in self.by_email.find(email)]


def _converted_table() -> replog.Table[int, Person]:
    people = replog.Table[int, Person]()
    people.migrate(to=2, old=tuple[str, int], up=lambda row: Person(*row))
    return people


class Kept(_Converted, replog.Service, version=2, previous=People):
    people = _converted_table()
    by_email = people.index(lambda person: person.email, unique=True)


class Added(_Converted, replog.Service, version=2, previous=People):
    people = _converted_table()
    by_email = people.index(lambda person: person.email, unique=True)
    by_visits = people.index(lambda person: person.visits)


class Changed(_Converted, replog.Service, version=2, previous=People):
    people = _converted_table()
    by_email = people.index(lambda person: person.email.upper(), unique=True)

    @replog.query
    def find(self, email: str) -> list[int]:
        return [number for number, _ in self.by_email.find(email.upper())]
