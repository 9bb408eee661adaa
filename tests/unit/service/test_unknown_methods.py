"""The error for an unknown method lists only the public ones."""

import pytest

import replog
from replog.recipes import Queue

from .cluster_versions import unfinalized


class Mailer(replog.Service):
    mails = Queue[str]()

    @replog.command
    def _sweep(self) -> None: ...


class Other(replog.Service):
    @replog.command
    def write(self) -> None: ...

    @replog.query
    def read(self) -> None: ...


@pytest.mark.parametrize(
    ("cluster_version", "method", "has_private"),
    [(12, Other.write, True), (12, Other.read, False), (13, Other.write, False)],
)
def test_only_a_command_below_cluster_version_13_lists_private_methods(cluster_version, method, has_private):
    with pytest.raises(replog.CommandFailed, match="it has") as raised:
        unfinalized(Mailer(), cluster_version).call(method)
    assert ("_sweep" in str(raised.value), "mails._" in str(raised.value)) == (has_private, has_private)
