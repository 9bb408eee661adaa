"""A service whose process appends the name of each module that it imports to ``imports.txt``."""

import os
import sys
from datetime import timedelta

import replog


class Recorder:
    """A finder that finds nothing. Python asks it only about modules that are not loaded yet."""

    def __init__(self) -> None:
        self._descriptor = os.open("imports.txt", os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def find_spec(self, name: str, *_: object) -> None:
        os.write(self._descriptor, f"{name}\n".encode())


class Taken(replog.Rejected):
    pass


class Seats(replog.Service):
    is_expired = replog.Table[str, bool]()

    @replog.command
    def hold(self, seat: str) -> None:
        if seat in self.is_expired:
            raise Taken(seat)
        self.is_expired[seat] = False
        self.after(timedelta(milliseconds=1), self.expire, seat)

    @replog.command(internal=True)
    def expire(self, seat: str) -> None:
        self.is_expired[seat] = True

    @replog.command
    def fail(self) -> None:
        raise RuntimeError("a bug")

    @replog.query
    def has_expired(self, seat: str) -> bool:
        return self.is_expired[seat]


class RecordedSeats(Seats):
    def __init__(self) -> None:
        super().__init__()
        sys.meta_path.insert(0, Recorder())
