"""The error for an unknown method lists only the public ones."""

import pytest

import replog
from replog.recipes import Queue
from replog.testing import Sandbox


class Mailer(replog.Service):
    mails = Queue[str]()

    @replog.command
    def _sweep(self) -> None: ...


class Other(replog.Service):
    @replog.command
    def write(self) -> None: ...

    @replog.query
    def read(self) -> None: ...


@pytest.mark.parametrize("method", [Other.write, Other.read])
def test_the_error_lists_no_private_method(method):
    with pytest.raises(replog.CommandFailed, match="it has") as raised:
        Sandbox(Mailer()).call(method)
    assert "_sweep" not in str(raised.value)
    assert "mails._" not in str(raised.value)
