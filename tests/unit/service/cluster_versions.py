"""Runs code under the rules of an earlier cluster version."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from unittest import mock

import replog
from replog import testing
from replog.apply.submission_format import ActivateCluster
from replog.service.context import Frame, running


@contextmanager
def in_command(cluster_version: int) -> Iterator[None]:
    """Make the codecs behave as inside a command."""
    token = running.set(Frame(None, SimpleNamespace(versions=SimpleNamespace(cluster=cluster_version)), 1, 0))
    try:
        yield
    finally:
        running.reset(token)


def unfinalized(service: replog.Service, cluster_version: int = 10) -> testing.Sandbox:
    """Return a sandbox with an earlier cluster version."""
    with mock.patch.object(testing, "NEWEST_CLUSTER_VERSION", cluster_version):
        return testing.Sandbox(service)


def finalize(sandbox: testing.Sandbox, cluster_version: int = 11) -> None:
    sandbox._apply(ActivateCluster(cluster_version))
    assert sandbox._applier.versions.cluster == cluster_version
