"""The migration to version 4, which adds the unpaid orders to the status index.

Earlier versions index an unpaid order only by its deadline, so a list by date has to read all of them.
"""

import itertools

from replog.state_machine import State
from shop_sm.limits import MIGRATED_PER_STEP_MAX
from shop_sm.model import keys
from shop_sm.model.context import INDEX_COMPLETE, INDEX_PARTIAL, load_context

FIRST_CURSOR = keys.past(keys.UNPAID)


def is_new_shop(state: State) -> bool:
    """Return whether the shop has no product, customer or order yet."""
    return state.get(keys.COUNTS) is None and not any(state.scan(keys.ORDER))


def begin(state: State) -> None:
    """Store the marker that makes commands follow the rules of version 4."""
    context = load_context(state, 0)
    context.unpaid_index = context.unpaid_index or INDEX_PARTIAL
    context.save(state)


def index_unpaid_orders(state: State, before: bytes) -> bytes | None:
    """Index one batch of the unpaid orders before the key ``before``. Return its last key, or None at the end.

    From the first step on, the commands index their own orders. The steps go from the latest deadline to the earliest,
    so that a steady stream of new orders cannot keep them from ending.
    """
    context = load_context(state, 0)
    if context.unpaid_index == INDEX_COMPLETE:
        return None
    rows = list(itertools.islice(state.scan(keys.UNPAID, stop=before, is_reverse=True), MIGRATED_PER_STEP_MAX))
    for key, order_id in rows:
        state.put(keys.PLACED_ORDER + key[1 + keys.DUE_BYTES :], order_id)
    is_more = len(rows) == MIGRATED_PER_STEP_MAX
    context.unpaid_index = INDEX_PARTIAL if is_more else INDEX_COMPLETE
    context.save(state)
    return rows[-1][0] if is_more else None
