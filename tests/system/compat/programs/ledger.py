"""A user's state machine in which every lost or repeated command shows."""

from __future__ import annotations

import json
import random
from itertools import islice

import replog


class Ledger(replog.StateMachine):
    """Numbers its commands. A command is ``name:body``, and its reply is its number.

    Each execution appends to the entry, so a repeated command leaves two numbers there. It also moves a marker key,
    so the state depends on deletions too.
    """

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        name, _, body = command.payload.partition(b":")
        count = int(state.get(b"count", b"0")) + 1
        state.put(b"count", b"%d" % count)
        state.put(b"entry/" + name, state.get(b"entry/" + name, b"") + b"%d:%s" % (count, body))
        state.delete(b"last/%d" % (count - 1))
        state.put(b"last/%d" % count, name)
        return b"%d" % count

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        """Return the next keys after ``request`` and their values, as a JSON object."""
        page = islice(view.scan(start=request + b"\0"), 200)
        return json.dumps({key.decode(): value.decode() for key, value in page}).encode()


class Salted(Ledger):
    """Pads its reply at random if the command's name starts with ``salted``."""

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        spaces = random.SystemRandom().randrange(100_000) if command.payload.startswith(b"salted") else 0
        return b" " * spaces + super().apply(state, command)


def body_of(name: str) -> str:
    """Return the body of the command ``name``. Every tenth body is larger than an LMDB page."""
    return name * (2000 if name.endswith("0") else 2)
