"""``shop customer``."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from cyclopts import Parameter

from replog.cli_kit import DEV_ENDPOINTS, AsJson, Endpoints, Timeout, note
from replog.errors import ConfigError
from shop_sm.answers import CustomerAnswer, LoginAnswer, NotFound
from shop_sm.client import ShopClient
from shop_sm.commands import ChangeLogin, RegisterCustomer, SignUp
from shop_sm.model.validation import one_name, one_spelling
from shop_sm.queries import LoginQuery
from shop_sm.results import CustomerDiffers, Refusal, SingleResult, UnknownCustomer

from .connection import with_shop
from .output import present, time_text

if TYPE_CHECKING:
    from argon2 import PasswordHasher

PASSWORD_CHARS_MIN = 8
PASSWORD_CHARS_MAX = 200


def add_customer(
    customer: str,
    *,
    name: str,
    password_file: Annotated[Path | None, Parameter(metavar="FILE")] = None,
    merchant: bool = False,
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Register a customer; with a password she can log in on the web.

    Parameters
    ----------
    customer
        an id, 1 to 64 letters, digits and . _ ~ : @ + -, a letter or a digit first.
    name
        unique in the shop, and stored as it is seen: without characters that show nothing.
    password_file
        its first line is the password; only a hash of it leaves this machine. /dev/stdin is standard input.
    merchant
        may do everything on the web: products, stock, everybody's orders.
    """
    if merchant and password_file is None:
        raise ConfigError("--merchant is for the web, so it needs a --password-file")
    name = one_name(name)
    if password_file is None:
        result = with_shop(endpoints, timeout, lambda shop: shop.run(RegisterCustomer(customer, name)))
    else:
        password = read_password(password_file)
        command = SignUp(customer, name, hasher().hash(password), merchant)
        result = with_shop(endpoints, timeout, lambda shop: sign_up(shop, command, password))
    sentence = f"{customer} is registered as {name}"
    code = present(result, sentence, is_refused=isinstance(result, Refusal), as_json=json)
    if isinstance(result, CustomerDiffers) and result.name == name:
        note(f"with another password or role; `shop customer password {customer}` changes the password")
    return code


async def sign_up(shop: ShopClient, command: SignUp, password: str) -> SingleResult:
    """Who has a login already keeps it, so one that is not what was asked for is told as another customer."""
    result = await shop.run(command)
    login = await shop.ask(LoginQuery(command.customer))
    if (
        isinstance(result, Refusal)
        or not isinstance(login, LoginAnswer)
        or login.password_hash == command.password_hash
    ):
        return result
    is_same = login.is_merchant == command.is_merchant and fits(login.password_hash, password)
    return result if is_same else CustomerDiffers(command.customer, command.name)


def password_customer(
    customer: str,
    *,
    password_file: Annotated[Path, Parameter(metavar="FILE")],
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Change the password of a customer who can log in, and log her out everywhere.

    Parameters
    ----------
    customer
        her id.
    password_file
        its first line is the password; only a hash of it leaves this machine. /dev/stdin is standard input.
    """
    command = ChangeLogin(customer, hasher().hash(read_password(password_file)))
    result = with_shop(endpoints, timeout, lambda shop: shop.run(command))
    sentence = f"{customer} has a new password, and is logged out everywhere"
    code = present(result, sentence, is_refused=isinstance(result, Refusal), as_json=json)
    if isinstance(result, UnknownCustomer):
        note("if she is one without a password, `shop customer add` with --password-file gives her the first")
    return code


def hasher() -> PasswordHasher:
    """Raises ``ConfigError`` if there is nothing that makes hashes."""
    try:
        from argon2 import PasswordHasher
    except ModuleNotFoundError:
        raise ConfigError("argon2-cffi is not installed; pip install 'replog[web]' brings what the web needs") from None
    return PasswordHasher()


def fits(password_hash: str, password: str) -> bool:
    from argon2.exceptions import InvalidHashError, VerificationError

    try:
        return hasher().verify(password_hash, password)
    except (InvalidHashError, VerificationError):
        return False


def read_password(path: Path) -> str:
    """Raises ``ConfigError`` if there is no password in the file."""
    try:
        text = path.read_text("utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"--password-file {path} can't be read: {error}") from None
    password = text.partition("\n")[0]
    if not PASSWORD_CHARS_MIN <= len(password) <= PASSWORD_CHARS_MAX:
        raise ConfigError(
            f"--password-file {path}: a password has {PASSWORD_CHARS_MIN} to {PASSWORD_CHARS_MAX} characters"
        )
    return one_spelling(password)


def show_customer(
    customer: str = "",
    *,
    name: str = "",
    endpoints: Endpoints = DEV_ENDPOINTS,
    timeout: Timeout = 10.0,
    json: AsJson = False,
) -> int:
    """Show a customer by id, or by exact name with --name."""

    async def find(shop: ShopClient) -> CustomerAnswer | NotFound:
        found = await shop.customer(customer, name=name)
        return await shop.customer(name=one_name(name)) if name and isinstance(found, NotFound) else found

    answer = with_shop(endpoints, timeout, find)
    sentence = ""
    if not isinstance(answer, NotFound):
        sentence = f"{answer.customer}  {answer.name}  registered {time_text(answer.registered_ms)}"
    return present(answer, sentence, is_refused=isinstance(answer, NotFound), as_json=json)
