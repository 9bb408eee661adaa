"""Handlers for customer logins. Password hashing and session tokens are handled outside the state machine."""

import itertools

from replog.state_machine import State
from shop_sm.commands import ChangeLogin, EndSession, RegisterCustomer, SignUp
from shop_sm.limits import ENDED_SESSIONS_MAX, LOG_TIME_MS_MAX, MIGRATED_PER_STEP_MAX, PASSWORD_HASH_BYTES_MAX
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.records import Login, LoginWithLogouts
from shop_sm.model.validation import check_name, fold_case, identifier_refusal, is_identifier, may_be_stored, short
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
    login = login_of(state, command.customer)
    if login is None:
        return UnknownCustomer(short(command.customer))
    if command.password_hash:
        refusal = check_hash(command.password_hash)
        if refusal is not None:
            return refusal
        login.password_hash = command.password_hash
    login = Login(login.password_hash, login.is_merchant, login.epoch + 1)  # the new epoch covers the ended sessions
    state.put(keys.LOGIN + command.customer.encode(), records.encode(login))
    return CustomerRegistered(command.customer)


def end_session(state: State, command: EndSession, context: CommandContext) -> SingleResult:
    """Remember that a session has ended, and drop the ended sessions that have expired."""
    if not is_identifier(command.session):
        return identifier_refusal("session")
    if not 0 < command.valid_ms <= LOG_TIME_MS_MAX:
        return InvalidField("valid_ms", f"must be 1 to {LOG_TIME_MS_MAX}")
    login = login_of(state, command.customer)
    if login is None:
        return UnknownCustomer(short(command.customer))
    ended = {
        session: until_ms for session, until_ms in records.ended_sessions(login).items() if until_ms > context.now_ms
    }
    ended.setdefault(command.session, context.now_ms + command.valid_ms)
    if len(ended) > ENDED_SESSIONS_MAX:
        return change_login(state, ChangeLogin(command.customer))
    login = LoginWithLogouts(login.password_hash, login.is_merchant, login.epoch, ended)
    state.put(keys.LOGIN + command.customer.encode(), records.encode(login))
    return CustomerRegistered(command.customer)


def login_of(state: State, customer: str) -> Login | None:
    stored = state.get(keys.LOGIN + customer.encode()) if may_be_stored(customer) else None
    return None if stored is None else records.decode_login(stored)


def check_hash(password_hash: str) -> InvalidField | None:
    """Refuse a value that does not look like an Argon2 hash, so that no plain password is stored by mistake."""
    if password_hash.startswith("$argon2") and len(password_hash.encode()) <= PASSWORD_HASH_BYTES_MAX:
        return None
    return InvalidField("password_hash", f"must be an argon2 hash of at most {PASSWORD_HASH_BYTES_MAX} bytes")
