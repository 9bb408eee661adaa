"""Money: authorise it, pay the order, and only then capture it; what was refused is let go again.

A payment's reference follows from the order, the attempt that the page names and the amount, so a double click, a
reload, a second tab or a second web process means the same payment, and one that came another way, by bank transfer
say, is told from it. If a process dies between the order's payment and the capture, whoever follows the shop's events
captures it: a provider takes each reference once.

What was let go is never taken, so no order may be paid by it. An order refuses an amount because a part was cancelled,
and never costs so much again: with the amount in it, the reference that was refused is nobody's any more.
"""

from __future__ import annotations

import hashlib
import json
import logging
import secrets
import time
from contextlib import nullcontext
from pathlib import Path
from typing import ClassVar, Protocol

import anyio

from shop_sm.answers import OrderAnswer
from shop_sm.commands import PayOrder, RefundOrder, TryPayment
from shop_sm.limits import DAY_MINOR_MAX, IDENTIFIER_CHARS_MAX, PAYMENTS_TRIED_MAX
from shop_sm.model.validation import is_identifier
from shop_sm.order_status import Action, Status
from shop_sm.results import OrderAdvanced, RefundOwed, Refusal, SingleResult, TransitionRefused
from shop_sm.web.problems import Problem

from .json_lines import append_line, open_lines
from .retrying_client import PatientShop

LOGGER = logging.getLogger(__name__)
TRIES = 4
LEDGER_WITHIN_S = 2.5
"""Another process may hold the test provider's ledger: then it is a bank that does not answer."""
ATTEMPT_CHARS_MAX = 16
FIRST_ATTEMPT = "1"
"""Every page of an order names it until a card was declined: what was set aside for one that failed pays the next."""
REFERENCE_END_CHARS_MAX = ATTEMPT_CHARS_MAX + 1 + len(f"{DAY_MINOR_MAX:x}")


class PaymentProvider(Protocol):
    """What is needed of whoever moves the money. Each call may be repeated with its reference, and happens once.

    A reference that was let go is over: it sets nothing aside again, and there is nothing to take. There may have
    been nothing under it before. One whose card was declined is not over: it may be tried again with another card.
    A call may raise ``TimeoutError``, or whatever the bank's library does: it was done or not. None is made for
    nothing: an order may cost nothing.
    """

    async def authorise(self, reference: str, amount_minor: int, currency: str, card: str) -> str:
        """Sets the money aside; answers why not, or nothing."""

    async def capture(self, reference: str) -> None:
        """Takes what was set aside, unless it was let go."""

    async def release(self, reference: str) -> None:
        """Lets go what was set aside, or pays back what was taken and has not gone back in parts."""

    async def refund(self, reference: str, part: str, amount_minor: int) -> None:
        """Pays back a part of what was taken, once under its name; nothing if all of it went back."""


class TestProvider:
    """Takes no money. Some cards are declined, some time out first and answer late, as real ones do.

    Parameters
    ----------
    ledger: every step is a line of JSON in this file, once. Web processes may share it, and know by it what the others
        did.

    Raises ``OSError`` if it can't be written.
    """

    __test__ = False
    CARDS: ClassVar = {
        "4242424242424242": "is accepted",
        "4000000000000002": "is declined",
        "4000000000000119": "times out, and was accepted",
    }

    def __init__(self, ledger: Path | None = None) -> None:
        if ledger is not None:
            ledger.open("a").close()  # or the first customer would find out
        self._ledger = ledger
        self._read_bytes = 0
        self._done: set[tuple[str, str]] = set()

    async def authorise(self, reference: str, amount_minor: int, currency: str, card: str) -> str:
        await anyio.sleep(0.02)
        number = "".join(filter(str.isdigit, card))
        if number not in self.CARDS:
            return "This card number is not one of the test cards."
        if number.endswith("0002"):
            return "The card was declined. You have not been charged."
        is_first = await self._note("authorised", reference, f"{amount_minor} {currency}")
        if self._is_done("released", reference):
            return "This payment was given up, and you have not been charged. Begin a new one."
        if number.endswith("0119") and is_first:
            raise TimeoutError
        return ""

    async def capture(self, reference: str) -> None:
        await self._note("captured", reference)

    async def release(self, reference: str) -> None:
        await self._note("released", reference)

    async def refund(self, reference: str, part: str, amount_minor: int) -> None:
        await self._note("refunded", reference, str(amount_minor), part)

    def _is_done(self, what: str, reference: str) -> bool:
        """Here or by another process."""
        if self._ledger is not None:
            with self._ledger.open("rb") as file:
                file.seek(self._read_bytes)
                for line in file:
                    if line.endswith(b"\n"):  # another process may be in the middle of one
                        self._read_bytes += len(line)
                        self._learn(line)
        return (what, reference) in self._done

    def _learn(self, line: bytes) -> None:
        """Of what was cut off by a full disk or a power cut, nobody was told that it is done: so it is done again."""
        try:
            step = json.loads(line)
            self._done.add((step["what"], step["reference"]))
        except (ValueError, TypeError, KeyError):
            LOGGER.warning(
                "%s has a line that is no step of a payment, which counts as not done: %r", self._ledger, line
            )

    async def _note(self, what: str, reference: str, amount: str = "", part: str = "") -> bool:
        """Whether it is the first time. Of a payment that was let go nothing is noted any more."""
        name = f"{reference} {part}".strip()
        with anyio.fail_after(LEDGER_WITHIN_S):
            async with nullcontext() if self._ledger is None else open_lines(self._ledger) as file:
                if self._is_done("released", reference) or self._is_done(what, name):
                    return False
                if file is not None:
                    append_line(file, {"what": what, "reference": name, "amount": amount, "at_s": time.time()})
        self._done.add((what, name))
        return True


def reference_of(order: str, attempt: str, amount_minor: int) -> str:
    """``ORDER~ATTEMPT-AMOUNT``, the amount in hexadecimal, which leaves more room.

    An id that is too long for that, or from the time of looser ones, is told by a digest.
    """
    end = f"{attempt}-{amount_minor:x}"
    is_short = len(order) + 1 + REFERENCE_END_CHARS_MAX <= IDENTIFIER_CHARS_MAX and is_identifier(order)
    return f"{order if is_short else digest_of(order)}~{end}"


def next_attempt(order: OrderAnswer) -> str:
    """For another card: a new one, or one of those that were tried when the order keeps no more."""
    if len(order.tried) < PAYMENTS_TRIED_MAX:
        return secrets.token_hex(4)
    end = f"-{order.total_minor:x}"
    tried = [reference.rpartition("~")[2].removesuffix(end) for reference in order.tried if reference.endswith(end)]
    return secrets.choice([FIRST_ATTEMPT, *tried])


def unused_references(order: OrderAnswer) -> set[str]:
    """Under which money may have been set aside for an order that is paid or over, and did not pay it.

    Of the first attempt nothing is kept with the order. It has one for each amount that the order cost before: a part
    may have been cancelled between two clicks.
    """
    amounts_minor = [order.paid_minor]
    for part in reversed(order.cancellations):
        if not part.is_owed:
            amounts_minor.append(amounts_minor[-1] + part.value_minor)
    first = {reference_of(order.order, FIRST_ATTEMPT, amount) for amount in amounts_minor if amount}
    return first.union(order.tried) - {order.payment}


def digest_of(order: str) -> str:
    return hashlib.blake2b(order.encode(), digest_size=16).hexdigest()


def is_of_provider(order: OrderAnswer) -> bool:
    """Whether the provider took the money, and not the merchant by hand. Older references end with the attempt."""
    return order.payment.rpartition("~")[0] in (order.order, digest_of(order.order))


async def pay(
    shop: PatientShop, provider: PaymentProvider, order: OrderAnswer, card: str, attempt: str, within_s: float
) -> SingleResult:
    """Pays an order with a card. Raises ``Problem`` 402 if the card is not taken.

    Parameters
    ----------
    attempt: the same for each repetition; another one after a card was declined.
    within_s: for the log; the provider has its own patience.
    """
    if order.payment:
        return OrderAdvanced(order.order, order.status, order.paid_ms)
    if order.status is not Status.PLACED:
        return TransitionRefused(order.order, order.status, Action.PAY)
    reference = reference_of(order.order, attempt, order.total_minor)
    is_free = order.total_minor == 0
    if attempt != FIRST_ATTEMPT and not is_free:  # nobody could tell what it is called
        tried = await shop.run(TryPayment(order.order, reference), within_s=within_s)
        if isinstance(tried, Refusal):
            return tried
    why_not = "" if is_free else await authorised(provider, reference, order, card)
    if why_not:
        raise Problem(402, "CardDeclined", why_not)
    result = await shop.run(PayOrder(order.order, order.total_minor, order.currency, reference), within_s=within_s)
    try:
        if not is_free:
            await (provider.release if isinstance(result, Refusal | RefundOwed) else provider.capture)(reference)
        if isinstance(result, RefundOwed):
            await shop.run(RefundOrder(order.order), within_s=within_s)
    except Exception as error:  # the order stands; whoever follows the events settles what is left of it
        LOGGER.warning("the money of order %s is not settled, and is tried again: %r", order.order, error)
    return result


async def authorised(provider: PaymentProvider, reference: str, order: OrderAnswer, card: str) -> str:
    for _ in range(TRIES):
        try:
            return await provider.authorise(reference, order.total_minor, order.currency, card)
        except Exception as error:  # a bank's library has errors of its own
            LOGGER.warning("the bank did not say whether order %s can be paid: %r", order.order, error)
    raise Problem(
        503, "ProviderSilent", "The bank does not answer. Try again: you will not be charged twice.", retry_after_s=5
    )
