"""Limits that affect which commands run and what they return, and so must be equal on all replicas.

They must stay constants, because nodes with different settings would diverge. Limits that affect only one node or
client are defined where they are used.
"""

from typing import Final

KEY_BYTES: Final = 16
"""The length of a session key, and of the secret that it is derived from."""

NUMBER_MAX: Final = 2**62
"""The largest number accepted from a client. Adding a count to it still fits in the stored formats."""

OFFSET_BITS: Final = 20
"""A session's id is ``slot << 20 | offset``."""

SLOT_COMMANDS_MAX: Final = 1 << OFFSET_BITS
"""The most commands in one slot. Further ones do not run, and the client must resend them (``SequenceGap``)."""

SUBMISSION_COMMANDS_MAX: Final = 65_536
"""The most commands in one submission. A longer submission is malformed."""

REPLY_BYTES_MAX: Final = 8 * 2**20
"""The largest reply. A command that returns more fails, and its writes are discarded."""

FAILURE_BYTES_MAX: Final = 1024
"""The length to which an error text is truncated. Every failed reply counts as this size, because the actual text may
differ between replicas (memory addresses, library versions) and must not affect any limit. From cluster version 11 on,
so does every rejection.
"""

REPLIES_PIECE_BYTES: Final = 2**20
"""Replies are sent and cached in groups. A group ends with the reply that brings it to this size."""

REPLIES_KEPT_BYTES_MAX: Final = 16 * 2**20
"""The most unacknowledged reply bytes per session (backpressure). Further commands do not run; the client must
acknowledge replies and resend (``SequenceGap``). So no reply is ever dropped.
"""

ALL_REPLIES_KEPT_BYTES_MAX: Final = 512 * 2**20
"""The most unacknowledged reply bytes in all sessions together, which every replica holds in memory. Above it, the
largest sessions are evicted (``SessionGone``) until an eighth is free. Their pending commands may have run.
"""

SLOT_WRITES_BYTES_MAX: Final = 128 * 2**20
"""The most bytes that one slot's commands may write; further commands must be resent (``SequenceGap``). A slot is
flushed atomically, so all its writes stay in memory until then.
"""

SLOT_REPLIES_BYTES_MAX: Final = 64 * 2**20
"""The most reply bytes in one slot, over all sessions; further commands must be resent (``SequenceGap``)."""

TIMERS_PER_SLOT_MAX: Final = 1_000
"""The most timers that fire in one slot. Further due timers fire in the next slots."""

IDEMPOTENCY_LIFETIME_MS: Final = 24 * 3600 * 1000
"""How long in log time an idempotency key answers repeats, from its first command."""

IDEMPOTENCY_KEYS_MAX: Final = 10_000_000
"""The most idempotency keys on record. A command with a further key is refused; no key is evicted early."""

IDEMPOTENCY_BYTES_MAX: Final = 2**30
"""The most reply bytes on record for idempotency keys. A command whose reply does not fit is undone and refused."""

IDEMPOTENCY_EXPIRIES_PER_SLOT_MAX: Final = 256
"""The most expired idempotency keys that one slot deletes. The others count towards the limits until later slots do."""
