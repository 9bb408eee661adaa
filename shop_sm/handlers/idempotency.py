"""Idempotency keys: a request repeated within 24 hours returns its first result, even if that was a refusal."""

from collections.abc import Callable

from replog.state_machine import State
from shop_sm.commands import Once, SingleCommand
from shop_sm.limits import REPLIES_FORGOTTEN_PER_COMMAND_MAX, REPLY_KEPT_MS
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.records import CachedReply
from shop_sm.model.validation import identifier_refusal, is_identifier
from shop_sm.results import InvalidField, KeyReused, Result, SingleResult, encode_result
from shop_sm.results import decode_result as decode

REQUEST_BYTES = 16


def run_once(
    state: State,
    once: Once,
    context: CommandContext,
    run: Callable[[State, SingleCommand, CommandContext], SingleResult],
) -> Result:
    """Return the cached result for the idempotency key, or call ``run`` and cache its result."""
    if not is_identifier(once.customer):
        return identifier_refusal("customer")
    if not is_identifier(once.key):
        return identifier_refusal("key")
    if len(once.request) != REQUEST_BYTES:
        return InvalidField("request", f"must be a digest of {REQUEST_BYTES} bytes")
    key = keys.reply(once.customer, once.key)
    stored = state.get(key)
    if stored is not None:
        cached = records.decode_reply(stored)
        if context.now_ms < cached.until_ms:
            return decode(cached.reply) if cached.request == once.request else KeyReused(once.key)
        delete_reply(state, key, cached.until_ms)
    if context.next_forgotten <= keys.due(context.now_ms):
        delete_expired_replies(state, context)
    result = run(state, once.command, context)
    until_ms = context.now_ms + REPLY_KEPT_MS
    state.put(key, records.encode(CachedReply(once.request, encode_result(result), until_ms)))
    until = keys.due(until_ms)
    state.put(keys.REPLY_UNTIL + until + key[1:], b"")
    context.next_forgotten = min(context.next_forgotten, until)
    return result


def delete_expired_replies(state: State, context: CommandContext) -> None:
    """Delete the oldest cached replies whose idempotency keys have expired.

    Caching one new reply deletes up to two expired ones, so they never accumulate.
    """
    now = keys.due(context.now_ms)
    over: list[bytes] = []
    next_forgotten = keys.NEVER_DUE
    for key, _ in state.scan(keys.REPLY_UNTIL, start=keys.REPLY_UNTIL + context.next_forgotten):
        until = key[1 : 1 + keys.DUE_BYTES]
        if until > now or len(over) == REPLIES_FORGOTTEN_PER_COMMAND_MAX:
            next_forgotten = until
            break
        over.append(key)
    for key in over:
        state.delete(key)
        state.delete(keys.REPLY + key[1 + keys.DUE_BYTES :])
    context.next_forgotten = next_forgotten


def delete_reply(state: State, key: bytes, until_ms: int) -> None:
    state.delete(key)
    state.delete(keys.REPLY_UNTIL + keys.due(until_ms) + key[1:])
