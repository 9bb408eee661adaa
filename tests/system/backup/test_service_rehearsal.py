"""``replog upgrade rehearse`` on a typed service: decoded differences, and the activation of a new version.

These tests start processes. The others are in ``tests/unit/backup/test_service_rehearsal.py``.
"""

from __future__ import annotations

from datetime import timedelta
from decimal import Decimal
from pathlib import Path

import pytest

from tests.unit.backup import billing
from tests.unit.backup.billing import Billing, Log, call
from tests.unit.backup.test_service_rehearsal import log, rehearse
from tests.unit.cli.conftest import Replog, replog

pytestmark = pytest.mark.slow

__all__ = ["log", "replog"]

ROOT = Path(__file__).parents[3]


class Delaying(Billing):
    def add_later(self, number: int, amount: Decimal) -> None:
        self.after(timedelta(hours=1), self.add, number, amount)


def test_a_difference_names_the_method_and_shows_decoded_values(replog: Replog, log: Log) -> None:
    assert "methods      add, create" in rehearse(replog, log, billing.Rounding).out
    old = ("--old-state-machine", f"{billing.__name__}:Billing", "--old-path", ROOT)
    done = rehearse(replog, log, billing.Rounding, *old)
    assert (done.code, done.out.splitlines()[1:]) == (
        1,
        [
            "DIFFERENT: add, in slot 4 at offset 1",
            'call         add(number=1, amount="0.25")',
            'old result   "10.75"',
            'new result   "10.50"',
            "key          invoices[1]",
            '  old        {"customer": "ann", "amount": "10.75"}',
            '  new        {"customer": "ann", "amount": "10.50"}',
        ],
    )


def test_a_timer_with_another_time_is_shown_with_its_call(replog: Replog, log: Log) -> None:
    log.submit(call(Billing.add_later, 1, Decimal(2)))
    log.close_segment()
    done = rehearse(replog, log, Delaying, "--old-state-machine", f"{billing.__name__}:Billing", "--old-path", ROOT)
    assert (done.code, "DIFFERENT: add_later" in done.out) == (1, True)
    assert '  new        add(number=1, amount="2") at 2023-11-14 23:13:24 UTC' in done.out
