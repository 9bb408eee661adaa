"""Handlers for customer logins. Password hashing and session tokens are handled outside the state machine."""

from __future__ import annotations

from replog.state_machine import State
from shop_sm.commands import ChangeLogin, RegisterCustomer, SignUp
from shop_sm.limits import PASSWORD_HASH_BYTES_MAX
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.records import Login
from shop_sm.model.validation import may_be_stored, short
from shop_sm.results import CustomerRegistered, InvalidField, SingleResult, UnknownCustomer

from .catalogue import register_customer


def sign_up(state: State, command: SignUp, context: CommandContext) -> SingleResult:
    """Register a customer with a password hash. If the customer already has a login, it is left unchanged."""
    refusal = check_hash(command.password_hash)
    if refusal is not None:
        return refusal
    result = register_customer(state, RegisterCustomer(command.customer, command.name), context)
    if isinstance(result, CustomerRegistered):
        key = keys.LOGIN + command.customer.encode()
        if state.get(key) is None:
            state.put(key, records.encode(Login(command.password_hash, command.is_merchant, epoch=1)))
    return result


def change_login(state: State, command: ChangeLogin) -> SingleResult:
    key = keys.LOGIN + command.customer.encode()
    stored = state.get(key) if may_be_stored(command.customer) else None
    if stored is None:
        return UnknownCustomer(short(command.customer))
    login = records.decode_login(stored)
    if command.password_hash:
        refusal = check_hash(command.password_hash)
        if refusal is not None:
            return refusal
        login.password_hash = command.password_hash
    login.epoch += 1
    state.put(key, records.encode(login))
    return CustomerRegistered(command.customer)


def check_hash(password_hash: str) -> InvalidField | None:
    """Refuse a value that does not look like an Argon2 hash, so that no plain password is stored by mistake."""
    if password_hash.startswith("$argon2") and len(password_hash.encode()) <= PASSWORD_HASH_BYTES_MAX:
        return None
    return InvalidField("password_hash", f"must be an argon2 hash of at most {PASSWORD_HASH_BYTES_MAX} bytes")
