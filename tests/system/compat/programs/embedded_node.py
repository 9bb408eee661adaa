"""Run the ledger as an embedded replica: ``embedded_node.py serve --config FILE``."""

import signal
import sys
import threading

from ledger import Ledger

import replog.blocking

stopped = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopped.set())
with replog.blocking.open_replica(sys.argv[-1], Ledger(), exit_on_failure=True):
    stopped.wait()
