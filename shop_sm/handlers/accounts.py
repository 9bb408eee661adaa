"""Handlers for customer logins. Password hashing and session tokens are handled outside the state machine."""

from __future__ import annotations

import itertools

from replog.state_machine import State
from shop_sm.commands import ChangeLogin, RegisterCustomer, SignUp
from shop_sm.limits import MIGRATED_PER_STEP_MAX, PASSWORD_HASH_BYTES_MAX
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.records import Login
from shop_sm.model.validation import check_name, fold_case, may_be_stored, short
from shop_sm.results import CustomerRegistered, InvalidField, NameTaken, SingleResult, UnknownCustomer

from .catalogue import register_customer


def sign_up(state: State, command: SignUp, context: CommandContext) -> SingleResult:
    """Register a customer with a password hash. If the customer already has a login, it is left unchanged."""
    refusal = check_hash(command.password_hash)
    if refusal is not None:
        return refusal
    has_login = may_be_stored(command.customer) and state.get(keys.LOGIN + command.customer.encode()) is not None
    is_indexed = context.version >= 2 and not has_login and check_name(command.name) is None
    if is_indexed and state.get(login_name_key(command.name)) is not None:
        return NameTaken(command.name)
    result = register_customer(state, RegisterCustomer(command.customer, command.name), context)
    if isinstance(result, CustomerRegistered) and not has_login:
        login = Login(command.password_hash, command.is_merchant, epoch=1)
        state.put(keys.LOGIN + command.customer.encode(), records.encode(login))
        if is_indexed:
            state.put(login_name_key(command.name), command.customer.encode())
    return result


def login_name_key(name: str) -> bytes:
    return keys.LOGIN_NAME + fold_case(name).encode()


def index_logins(state: State, after: bytes) -> bytes | None:
    """Migrate one batch of logins to version 2 by adding them to the case-insensitive name index.

    The batch starts after the key ``after``. Return its last key, or None if no logins remain.

    Of two old logins whose names differ only in case, one gets the entry. Each is still found by its exact name.
    """
    rows = list(itertools.islice(state.scan(keys.LOGIN, start=after + b"\0"), MIGRATED_PER_STEP_MAX))
    for key, _ in rows:
        customer = key[len(keys.LOGIN) :]
        name_key = login_name_key(records.decode_customer(state.get(keys.CUSTOMER + customer, b"")).name)
        if state.get(name_key) is None:
            state.put(name_key, customer)
    return rows[-1][0] if len(rows) == MIGRATED_PER_STEP_MAX else None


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
