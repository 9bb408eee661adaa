"""A state machine whose small commands store or delete large values."""

import replog


class Blobs(replog.StateMachine):
    """``put KEY SIZE`` stores that many bytes, and ``del KEY`` deletes them. A query returns a value's size."""

    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        verb, key, *rest = command.payload.split(b" ", 3)
        if verb == b"put":
            state.put(key, b"v" * int(rest[0]))
        else:
            state.delete(key)
        return b"ok"

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return b"%d" % len(view.get(request, b""))
