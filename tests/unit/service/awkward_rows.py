"""A service for the simulator whose version 2 often finds a row that it cannot convert, or a duplicate.

Random calls make such rows and repair them. The invariants fail if version 2 takes effect over one, or if an abort or a
migration leaves a key behind.
"""

import replog
from replog.apply.deploys.versions import CLUSTER_VERSION_12
from replog.service.context import current_frame, has_cluster_version

from .migrating import differences


def leftovers(*prefixes):
    state = current_frame("an invariant").state
    if state.versions.migration is None:
        yield from (f"{key!r} was left behind" for key, _ in state.scan() if not key.startswith(prefixes))


def up(text):
    # Few seeds write a 5 between the trial and the preparation's last step. So a 4 passes the trial and fails later.
    if text == "5" or (text == "4" and current_frame("up").state.versions.newest_machine == 2):
        raise ValueError("an awkward row")
    return int(text)


def marked(number):
    return number if number in (1, 2) else None


class First(replog.Service):
    rows = replog.Table[int, str]()
    changed = rows.index(len)

    @replog.command
    def save(self, key: int, number: int) -> None:
        # Earlier cluster versions activate a version without trying it on every row.
        self.rows[key % 3] = str(number if has_cluster_version(CLUSTER_VERSION_12) else 3)

    @replog.invariant
    def is_in_order(self):
        yield from differences(self.rows, self.changed, len)
        yield from leftovers(b"rows/", b"rows#changed/")


class Second(replog.Service, version=2, previous=First):
    rows = replog.Table[int, int]()
    rows.migrate(to=2, old=str, up=up)
    changed = rows.index(abs)
    unique = rows.index(marked, unique=True)

    @replog.command
    def save(self, key: int, number: int) -> None:
        self.rows[key % 3] = number

    @replog.invariant
    def is_in_order(self):
        yield from differences(self.rows, self.changed, abs)
        yield from differences(self.rows, self.unique, marked)
        yield from (f"{number} is there twice" for number in (1, 2) if len(list(self.unique.find(number))) > 1)
        yield from leftovers(b"rows/", b"rows#changed/", b"rows#unique/")
