"""A small service that several tests share. It is also a program that the type checkers must accept."""

from datetime import timedelta

from attrs import frozen

import replog


@frozen
class Flag:
    value: str
    revision: int


class Conflict(replog.Rejected):
    pass


class Flags(replog.Service):
    flags = replog.Table[str, Flag]()
    by_value = flags.index(lambda flag: flag.value)

    @replog.command
    def set(self, name: str, value: str, expect: int | None = None, ttl: timedelta | None = None) -> Flag:
        old = self.flags.get(name)
        current = old.revision if old else 0
        if expect not in (None, current):
            raise Conflict(current)
        self.flags[name] = flag = Flag(value, current + 1)
        self.cancel(self.expire, name)
        if ttl:
            self.after(ttl, self.expire, name)
        return flag

    @replog.command
    def expire(self, name: str) -> None:
        del self.flags[name]

    @replog.query
    def get(self, name: str) -> Flag | None:
        return self.flags.get(name)

    @replog.query
    def having(self, value: str) -> list[str]:
        return [name for name, _ in self.by_value.find(value)]
