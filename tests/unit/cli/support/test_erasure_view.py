"""The report of ``replog compact --erase``."""

import pytest

from replog.apply.erasure_mark import ErasureMark
from replog.cli.views.erasure_view import print_erasure
from replog.operations.admin.erasure import ErasureResult


def test_the_advice_on_timers_excepts_those_that_cannot_be_cancelled(capsys: pytest.CaptureFixture[str]) -> None:
    mark = ErasureMark(9, False, 0, 0, 0, 0, timers=1)
    print_erasure(ErasureResult(mark=mark, nodes=[], unchecked_files={}, removed=[]), {"mail": 1})
    timers, jobs = capsys.readouterr().out.partition("pending timers")[2].split("jobs in mail")
    assert ("your own" in timers, "queue" in timers, "mail.discard" in jobs) == (True, True, True)
