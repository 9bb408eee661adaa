"""Independent processes on one machine choose different ports.

These tests start processes. The others are in ``tests/unit/test_ports.py``.
"""

import os
import signal
import socket

from replog.ports import free_ports, held


def test_a_forked_child_does_not_keep_a_port_reservation() -> None:
    """A forked child does not keep its parent's reservation, so the port can be reserved again while it lives."""
    (port,) = free_ports(1)
    here, there = socket.socketpair()
    with here, there:
        with held(port):
            child = os.fork()
            if not child:
                there.send(b"here")
                signal.pause()
        try:
            assert here.recv(4) == b"here"
            held(port).close()
        finally:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
