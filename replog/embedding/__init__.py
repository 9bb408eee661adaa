"""Run a replica inside a trio or asyncio program.

Use ``open_replica`` in a program that also submits commands, and ``run_replica`` in a trio program that only serves the
log. Commands from the embedding program go to the leader over TCP like those of any client, so they run exactly once
and survive a leader change. Reads are answered in-process.

The replica runs on trio, in a thread of its own. A failure of the replica always reaches the program.
"""

from .leadership_events import Term as Term
from .lifecycle import open_replica as open_replica
from .replica import EmbeddedReplica as EmbeddedReplica
from .runner import check_certificate as check_certificate
from .runner import run_replica as run_replica
