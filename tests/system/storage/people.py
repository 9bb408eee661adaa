"""A service that puts its callers' text into keys, rows, an index, timers, jobs, results and errors."""

from datetime import timedelta

import replog
from replog.recipes import Queue


class People(replog.Service):
    people = replog.Table[str, tuple[str, str]]()
    by_mail = people.index(lambda row: row[0], unique=True)
    mail = Queue[str]()

    @replog.command
    def put(self, name: str, mail: str, note: str = "") -> None:
        self.people[name] = (mail, note)

    @replog.command
    def forget(self, name: str) -> None:
        del self.people[name]

    @replog.command
    def echo(self, text: str) -> str:
        return text

    @replog.command
    def fail_later(self, text: str, seconds: int) -> None:
        self.after(timedelta(seconds=seconds), self.fail, text)

    @replog.command
    def fail(self, text: str) -> None:
        raise ValueError(text)

    @replog.query
    def everybody(self) -> dict[str, tuple[str, str]]:
        return dict(self.people.items())
