"""``awkward_rows`` with one more command, which the simulator deploys and rolls back without a version.

The same runs prepare, abort and activate version 2. Run them with ``make sim-migration``.
"""

import replog

from . import awkward_rows


class First(awkward_rows.First):
    @replog.command
    def erase(self, key: int) -> None:
        self.rows.pop(key % 3, None)


class Second(awkward_rows.Second, version=2, previous=First):
    replog_sim_earlier_code = awkward_rows.Second

    @replog.command
    def erase(self, key: int) -> None:
        self.rows.pop(key % 3, None)
