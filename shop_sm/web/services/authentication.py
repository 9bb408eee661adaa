"""Who somebody is: sign-up, log-in, and the signed token that proves it to any web process.

A token says whose it is and under which epoch it was begun; the log has the epoch, and a process looks again after some
seconds. So a log-out everywhere takes that long at most. Passwords are hashed by a thread, a few at a time.
"""

from __future__ import annotations

import hashlib
import ipaddress
import secrets
import time
from contextlib import suppress

import anyio
import anyio.to_thread
import msgspec
from argon2 import PasswordHasher
from argon2.exceptions import VerificationError
from itsdangerous import BadData, URLSafeTimedSerializer

from shop_sm.answers import LoginAnswer, NotFound
from shop_sm.commands import ChangeLogin, SignUp
from shop_sm.limits import NAME_BYTES_MAX
from shop_sm.model.validation import one_name, one_spelling
from shop_sm.queries import LoginQuery
from shop_sm.results import NameTaken, Refusal
from shop_sm.web.problems import Problem, refused

from .retrying_client import WITHIN_S, PatientShop

SESSION_S = 30 * 86_400
RENEW_AFTER_S = 86_400
"""A cookie older than this is replaced by a new one, so that one that leaked ends."""
EPOCH_KNOWN_S = 5.0
KNOWN_MAX = 10_000
PASSWORD_CHARS_MIN = 8
PASSWORD_CHARS_MAX = 200
HASHES_AT_ONCE = 2
ATTEMPTS_MAX = 10
"""Of one name from one network: whoever guesses from elsewhere does not lock its owner out."""
ATTEMPTS_FROM_ANYWHERE_MAX = 1_000
"""Of one name: a hundred networks that guess together are stopped all the same."""
ATTEMPTS_WINDOW_S = 300.0


class Visitor(msgspec.Struct, frozen=True):
    """Somebody who has logged in."""

    customer: str
    name: str
    is_merchant: bool
    epoch: int


class Token(msgspec.Struct, frozen=True):
    """A token that was checked once; it is not checked again before ``check_at_s``."""

    visitor: Visitor
    check_at_s: float
    issued_s: float


class Attempts:
    """Failed log-ins in this process; too many, and the next one has to wait.

    Parameters
    ----------
    count_max: of one key within ``ATTEMPTS_WINDOW_S``.
    """

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._failed_s: dict[tuple[str, ...], list[float]] = {}

    def check(self, name: str, *where: str) -> None:
        """Raises ``Problem`` 429."""
        begin_s = time.monotonic() - ATTEMPTS_WINDOW_S
        recent = [at_s for at_s in self._failed_s.get((name, *where), ()) if at_s > begin_s]
        if len(recent) >= self._count_max:
            wait_s = int(recent[0] - begin_s) + 1
            detail = f"{self._count_max:,} log-ins as {name} have failed; try again in {wait_s} seconds."
            raise Problem(429, "TooManyAttempts", detail, retry_after_s=wait_s)

    def failed(self, name: str, *where: str) -> None:
        if len(self._failed_s) >= KNOWN_MAX:
            del self._failed_s[
                next(iter(self._failed_s))
            ]  # the one that failed first: a flood of names forgives no other
        failed_s = self._failed_s.setdefault((name, *where), [])
        failed_s.append(time.monotonic())
        del failed_s[: -self._count_max]


def network_of(client: tuple[str, int] | None) -> str:
    """Whose address it is: of the newer ones, everybody has as many as he likes, all with the same first half."""
    host = client[0] if client else ""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host
    if isinstance(address, ipaddress.IPv4Address):
        return host
    return str(address.ipv4_mapped or ipaddress.IPv6Network((address, 64), strict=False))


class Visitors:
    """Log-ins and tokens.

    Parameters
    ----------
    secret: signs the tokens; every web process of a shop has the same one.
    """

    def __init__(self, shop: PatientShop, secret: str) -> None:
        self._shop = shop
        self._mark_key = hashlib.blake2b(secret.encode(), person=b"shop mark").digest()
        self._signer = URLSafeTimedSerializer(secret, salt="shop session")
        self.hasher = PasswordHasher()
        self._limiter: anyio.CapacityLimiter | None = None
        self._attempts = Attempts(ATTEMPTS_MAX)
        self._attempts_from_anywhere = Attempts(ATTEMPTS_FROM_ANYWHERE_MAX)
        self._known: dict[str, Token] = {}
        self._nobody = ""

    async def sign_up(self, name: str, password: str, network: str) -> Visitor:
        """Whoever signs up twice, by a double click say, is logged in the second time. Raises ``Problem``."""
        check_lengths(name, password)
        name = one_name(name)
        if not name:
            raise Problem(422, "InvalidField", "Write a name that others can see.")
        if len(password) < PASSWORD_CHARS_MIN:
            raise Problem(422, "WeakPassword", f"A password has at least {PASSWORD_CHARS_MIN} characters.")
        password_hash = await self._hash(one_spelling(password))
        command = SignUp(f"c-{secrets.token_hex(8)}", name, password_hash)
        result = await self._shop.run(command, within_s=WITHIN_S)
        if isinstance(result, NameTaken):
            try:
                return await self.log_in(name, password, network)
            except Problem:
                detail = f"{result}. If it is you, log in with your password."
                raise Problem(409, "NameTaken", detail) from None
        if isinstance(result, Refusal):
            raise refused(result)
        return Visitor(command.customer, name, is_merchant=False, epoch=1)

    async def log_in(self, name: str, password: str, network: str) -> Visitor:
        """Raises ``Problem`` 401, the same for a wrong name and a wrong password, and as late.

        ``network`` is where the attempt comes from (``network_of``).
        """
        check_lengths(name, password)
        name = name.strip()
        # As it was typed as well: accounts may be older than a spelling.
        for spelling in dict.fromkeys((name, one_spelling(name), one_name(name))):
            login = await self._shop.ask(LoginQuery(name=spelling), within_s=WITHIN_S)
            if isinstance(login, LoginAnswer):
                break
        if isinstance(login, LoginAnswer):
            known = login.password_hash
        else:
            known = self._nobody = self._nobody or await self._hash(secrets.token_hex())
        if not await self._try(one_name(name), network, known, password) or not isinstance(login, LoginAnswer):
            raise Problem(401, "WrongLogin", "There is no account with this name and password.")
        return visitor_of(login)

    async def _try(self, name: str, network: str, known: str, password: str) -> bool:
        """Whether the password fits. Attempts are counted as their turn comes: a crowd of them has no more than others.

        Raises ``Problem`` 429.
        """
        async with self._turn():
            self._attempts.check(name, network)
            self._attempts_from_anywhere.check(name)
            fits = await anyio.to_thread.run_sync(self._fits, known, password)
            if not fits:
                self._attempts.failed(name, network)
                self._attempts_from_anywhere.failed(name)
            return fits

    def _fits(self, known: str, password: str) -> bool:
        for spelling in dict.fromkeys((password, one_spelling(password))):
            with suppress(VerificationError):
                return self.hasher.verify(known, spelling)
        return False

    async def _hash(self, password: str) -> str:
        async with self._turn():
            return await anyio.to_thread.run_sync(self.hasher.hash, password)

    def _turn(self) -> anyio.CapacityLimiter:
        """Hashing takes a processor for a while, so few do it at once."""
        self._limiter = self._limiter or anyio.CapacityLimiter(HASHES_AT_ONCE)
        return self._limiter

    async def end_sessions(self, visitor: Visitor) -> None:
        """Logs a customer out everywhere."""
        await self._shop.run(ChangeLogin(visitor.customer), within_s=WITHIN_S)
        self._known.clear()

    def mark(self, text: str) -> bytes:
        """Ten bytes that follow from ``text`` in each web process of the shop, and that nobody outside can make."""
        return hashlib.blake2b(text.encode(), digest_size=10, key=self._mark_key).digest()

    # --- tokens ---

    def token_for(self, visitor: Visitor) -> str:
        return self._signer.dumps([visitor.customer, visitor.epoch])

    async def who(self, token: str) -> Token | None:
        """Whose token it is; None if it is none, too old, or ended."""
        known = self._known.get(token)
        if known is not None and time.monotonic() < known.check_at_s:
            return known
        try:
            (customer, epoch), issued = self._signer.loads(token, max_age=SESSION_S, return_timestamp=True)
        except BadData:
            return None
        login = await self._shop.ask(LoginQuery(customer), within_s=WITHIN_S, consistency="stale")
        if isinstance(login, NotFound):  # who signed up a moment ago may be unknown to the nearest replica
            login = await self._shop.ask(LoginQuery(customer), within_s=WITHIN_S)
        if not isinstance(login, LoginAnswer) or login.epoch > epoch:
            self._known.pop(token, None)
            return None
        if len(self._known) >= KNOWN_MAX:
            self._known.clear()
        found = Token(visitor_of(login), time.monotonic() + EPOCH_KNOWN_S, issued.timestamp())
        self._known[token] = found
        return found

    def renewed(self, token: Token) -> str | None:
        """A new cookie for one that is a day old."""
        return self.token_for(token.visitor) if time.time() - token.issued_s > RENEW_AFTER_S else None


def check_lengths(name: str, password: str) -> None:
    """Before anything is done with them: a name of 60,000 accents takes Unicode's rules seconds. Raises ``Problem``."""
    for field, text, chars_max in (("name", name, NAME_BYTES_MAX), ("password", password, PASSWORD_CHARS_MAX)):
        if len(text) > chars_max:
            raise Problem(422, "InvalidField", f"A {field} has at most {chars_max} characters.")


def visitor_of(login: LoginAnswer) -> Visitor:
    return Visitor(login.customer, login.name, login.is_merchant, login.epoch)
