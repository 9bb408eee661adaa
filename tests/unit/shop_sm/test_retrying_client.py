"""What the web shop does when its client sheds a command."""

import math

import pytest
import trio

from replog import OutcomeUnknown, Overloaded
from shop_sm.commands import OpenFeed, PayOrder
from shop_sm.web.services.retrying_client import RetryingShop


@pytest.mark.parametrize(
    ("command", "errors", "expected"),
    [
        (OpenFeed(), [Overloaded], Overloaded),
        (OpenFeed(), [OutcomeUnknown, Overloaded], OutcomeUnknown),
        (PayOrder("o-1", 100, "EUR", "r-1"), [Overloaded], OutcomeUnknown),
    ],
)
async def test_only_a_payment_or_a_command_in_doubt_waits(command, errors, expected, autojump_clock) -> None:
    remaining = iter(errors)

    class Log:
        async def submit(self, payload: bytes, **options: float) -> None:
            if options["timeout"] == math.inf:
                await trio.sleep_forever()
            raise next(remaining)("busy")

    with pytest.raises(expected):
        await RetryingShop(Log()).run(command, within_s=600)
    assert not list(remaining)
