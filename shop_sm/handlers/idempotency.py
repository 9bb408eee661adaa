"""Requests under an idempotency key: asked again within a day they are answered as before, whatever the answer was."""

from __future__ import annotations

from collections.abc import Callable

from replog.state_machine import State
from shop_sm.commands import Once, SingleCommand
from shop_sm.limits import REPLIES_FORGOTTEN_PER_COMMAND_MAX, REPLY_KEPT_MS
from shop_sm.model import keys, records
from shop_sm.model.context import Moment
from shop_sm.model.records import KeptReply
from shop_sm.model.validation import identifier_refusal, is_identifier
from shop_sm.results import InvalidField, KeyReused, Result, SingleResult, encode_result
from shop_sm.results import decode_result as decode

REQUEST_BYTES = 16


def run_once(
    state: State, once: Once, moment: Moment, run: Callable[[State, SingleCommand, Moment], SingleResult]
) -> Result:
    """The kept answer, or that of ``run``, which is kept then."""
    if not is_identifier(once.customer):
        return identifier_refusal("customer")
    if not is_identifier(once.key):
        return identifier_refusal("key")
    if len(once.request) != REQUEST_BYTES:
        return InvalidField("request", f"must be a digest of {REQUEST_BYTES} bytes")
    key = keys.reply(once.customer, once.key)
    stored = state.get(key)
    if stored is not None:
        kept = records.decode_reply(stored)
        if moment.now_ms < kept.until_ms:
            return decode(kept.reply) if kept.request == once.request else KeyReused(once.key)
        forget(state, key, kept.until_ms)
    if moment.next_forgotten <= keys.due(moment.now_ms):
        forget_some(state, moment)
    result = run(state, once.command, moment)
    until_ms = moment.now_ms + REPLY_KEPT_MS
    state.put(key, records.encode(KeptReply(once.request, encode_result(result), until_ms)))
    until = keys.due(until_ms)
    state.put(keys.REPLY_UNTIL + until + key[1:], b"")
    moment.next_forgotten = min(moment.next_forgotten, until)
    return result


def forget_some(state: State, moment: Moment) -> None:
    """Removes the oldest that are over; each new one removes up to two, so they never pile up."""
    now = keys.due(moment.now_ms)
    over: list[bytes] = []
    next_forgotten = keys.NEVER_DUE
    for key, _ in state.scan(keys.REPLY_UNTIL, start=keys.REPLY_UNTIL + moment.next_forgotten):
        until = key[1 : 1 + keys.DUE_BYTES]
        if until > now or len(over) == REPLIES_FORGOTTEN_PER_COMMAND_MAX:
            next_forgotten = until
            break
        over.append(key)
    for key in over:
        state.delete(key)
        state.delete(keys.REPLY + key[1 + keys.DUE_BYTES :])
    moment.next_forgotten = next_forgotten


def forget(state: State, key: bytes, until_ms: int) -> None:
    state.delete(key)
    state.delete(keys.REPLY_UNTIL + keys.due(until_ms) + key[1:])
