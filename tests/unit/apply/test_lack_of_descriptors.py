"""A lack of file descriptors is a local error, and never a command's result."""

import errno
import os
from datetime import timedelta

import pytest

import replog
from replog.errors import CommandFailed, Lacking
from replog.recipes.parts.isolation import run_isolated
from replog.testing import Sandbox

WAYS = ["raised", "import", "wrapped", "rejected", "handler"]


def no_descriptor(*_arguments: object) -> int:
    raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


class Opener(replog.Service):
    @replog.command
    def fail(self, way: str) -> None:
        if way == "import":
            raise ImportError(f"_csv.so: cannot open shared object file: {os.strerror(errno.EMFILE)}")
        if way == "handler":
            run_isolated(no_descriptor, "handler")
            return
        try:
            no_descriptor()
        except OSError:
            if way == "wrapped":
                raise ValueError("the date is invalid") from None
            if way == "rejected":
                raise replog.Rejected("the date is invalid") from None
            raise

    @replog.command
    def fail_later(self) -> None:
        self.after(timedelta(seconds=1), self.fail, "wrapped")


@pytest.mark.parametrize("way", WAYS)
def test_a_process_without_descriptors_stops_instead_of_answering(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    sandbox = Sandbox(Opener())
    with monkeypatch.context() as patched, pytest.raises(Lacking):  # noqa: PT012
        patched.setattr(os, "open", no_descriptor)
        sandbox.call(Opener.fail, way)


def test_a_timer_is_not_used_up_by_a_lack_of_descriptors(monkeypatch: pytest.MonkeyPatch) -> None:
    sandbox = Sandbox(Opener())
    sandbox.call(Opener.fail_later)
    with monkeypatch.context() as patched, pytest.raises(Lacking):  # noqa: PT012
        patched.setattr(os, "open", no_descriptor)
        sandbox.advance(timedelta(seconds=2))


@pytest.mark.parametrize(("way", "error"), [("raised", CommandFailed), ("rejected", replog.Rejected)])
def test_the_same_error_is_a_result_while_descriptors_are_free(way: str, error: type[Exception]) -> None:
    with pytest.raises(error):
        Sandbox(Opener()).call(Opener.fail, way)
