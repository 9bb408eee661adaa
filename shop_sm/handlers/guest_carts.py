"""Short-lived copies of the carts that guests keep in cookies. A copy replaces a reply that the browser lost."""

from replog.state_machine import State, StateView
from shop_sm.answers import GuestCartAnswer
from shop_sm.commands import KeepGuestCart
from shop_sm.limits import GUEST_CART_BYTES_MAX, GUEST_CART_KEPT_MS
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.records import GuestCart
from shop_sm.model.validation import identifier_refusal, is_identifier
from shop_sm.results import CartChanged, CartDiffers, InvalidField, SingleResult

from .idempotency import delete_expired_replies, delete_reply, put_expiring


def find_copy(view: StateView, guest: str) -> GuestCart | None:
    stored = view.get(keys.guest_cart(guest)) if is_identifier(guest) else None
    return None if stored is None else records.decode_guest_cart(stored)


def guest_cart_answer(view: StateView, guest: str) -> GuestCartAnswer:
    copy = find_copy(view, guest)
    return GuestCartAnswer(0, "") if copy is None else GuestCartAnswer(copy.revision, copy.content)


def keep_guest_cart(state: State, command: KeepGuestCart, context: CommandContext) -> SingleResult:
    if not is_identifier(command.guest):
        return identifier_refusal("guest")
    if len(command.content.encode()) > GUEST_CART_BYTES_MAX:
        return InvalidField("content", f"must be at most {GUEST_CART_BYTES_MAX} bytes")
    key = keys.guest_cart(command.guest)
    known = find_copy(state, command.guest)
    if known is not None:
        if (known.revision, known.content) == (command.revision, command.content):
            return CartChanged(known.revision)
        if known.revision >= command.revision:
            return CartDiffers(command.guest, known.revision)
        delete_reply(state, key, known.until_ms)
    if context.next_forgotten <= keys.due(context.now_ms):
        delete_expired_replies(state, context)
    copy = GuestCart(command.revision, command.content, context.now_ms + GUEST_CART_KEPT_MS)
    put_expiring(state, key, copy, context)
    return CartChanged(command.revision)
