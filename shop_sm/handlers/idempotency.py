"""Idempotency keys: a request repeated within 24 hours returns its first result, even if that was a refusal."""

from collections.abc import Callable

from replog.state_machine import State, StateView
from shop_sm.answers import Answer, CachedReplies, InvalidQuery
from shop_sm.commands import Once, SingleCommand
from shop_sm.limits import BATCH_COMMANDS_MAX, REPLIES_FORGOTTEN_PER_COMMAND_MAX, REPLY_KEPT_MS
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.records import CachedReply, GuestCart
from shop_sm.model.validation import identifier_refusal, is_identifier
from shop_sm.queries import CachedRepliesQuery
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
    cached = CachedReply(once.request, encode_result(result), context.now_ms + REPLY_KEPT_MS)
    put_expiring(state, key, cached, context)
    return result


def cached_replies(view: StateView, query: CachedRepliesQuery) -> Answer:
    if len(query.keys) > BATCH_COMMANDS_MAX or not all(map(is_identifier, [query.customer, *query.keys])):
        return InvalidQuery("keys", f"must be at most {BATCH_COMMANDS_MAX} valid IDs of a valid customer")
    found = [view.get(keys.reply(query.customer, key)) for key in query.keys]
    return CachedReplies([records.decode_reply(stored).reply for stored in found if stored is not None])


def put_expiring(state: State, key: bytes, record: CachedReply | GuestCart, context: CommandContext) -> None:
    """Store a record with its entry in the expiry index."""
    state.put(key, records.encode(record))
    until = keys.due(record.until_ms)
    state.put(keys.REPLY_UNTIL + until + key[1:], b"")
    context.next_forgotten = min(context.next_forgotten, until)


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
