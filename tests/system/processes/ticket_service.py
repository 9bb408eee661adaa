"""A service whose commands and timers store values that differ in every run."""

import time
import uuid
from datetime import timedelta

import replog


def fresh_value() -> str:
    return f"{uuid.uuid4()} {time.time_ns()}"


class Tickets(replog.Service):
    """Each run of a command or timer appends a value to its row, so a second run would show."""

    tickets = replog.Table[str, list[str]]()
    stamps = replog.Table[str, list[str]]()

    @replog.command
    def issue(self, name: str) -> str:
        value = fresh_value()
        self.tickets[name] = [*self.tickets.get(name, []), value]
        self.after(timedelta(milliseconds=20), self.stamp, name)
        return value

    @replog.command(internal=True)
    def stamp(self, name: str) -> None:
        self.stamps[name] = [*self.stamps.get(name, []), fresh_value()]

    @replog.query
    def stamps_of(self, name: str) -> list[str]:
        return self.stamps.get(name, [])

    @replog.query
    def rows(self) -> tuple[dict[str, list[str]], dict[str, list[str]]]:
        return dict(self.tickets.items()), dict(self.stamps.items())
