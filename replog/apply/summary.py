"""What the applier tells the status and the metrics."""

import msgspec

from replog.paxos.ballot import Slot

from .deploys.versions import Versions


class StateSummary(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a node reports of its state after ``slot``.

    Attributes:
        checkpoint: The newest slot at which replicas compare digests, and its digest. This is no journal checkpoint.
        abort_entries: How many ``AbortActivation`` entries have run here, with or without an effect.
    """

    slot: Slot
    log_time_ms: int
    digest: bytes
    checkpoint: tuple[Slot, bytes]
    versions: Versions
    abort_entries: int
    sessions_open: int
    idempotency_keys: int
    idempotency_bytes: int
    timers_pending: int
    timers_parked: int
