"""The builds of the service of ``bench index``: without an index, with one, and with a rewritten or a changed one."""

import replog

from .migration_service import Person, email_of


class Plain(replog.Service):
    people = replog.Table[int, Person]()

    @replog.command
    def put(self, first: int, stop: int, visits: int) -> None:
        for number in range(first, stop):
            self.people[number] = Person(email_of(number), visits)

    @replog.query
    def visits(self, number: int) -> int:
        return self.people[number].visits

    @replog.query
    def find(self, number: int) -> list[int]:
        """Look a row up by its email address. Every build has this query, so that only the indexes differ."""
        return []


class Added(Plain):
    by_email = Plain.people.index(lambda person: person.email)

    @replog.query
    def find(self, number: int) -> list[int]:
        return [key for key, _ in self.by_email.find(email_of(number))]


class Rewritten(Added):
    """Has another fingerprint, and the same entries: the addresses are in lower case already."""

    by_email = Plain.people.index(lambda person: person.email.lower())


class Changed(Added):
    by_email = Plain.people.index(lambda person: person.email.upper())

    @replog.query
    def find(self, number: int) -> list[int]:
        return [key for key, _ in self.by_email.find(email_of(number).upper())]
