"""Issue the TLS certificates of a local cluster on demand, inside its directory."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs

from replog.client import TlsOptions
from replog.operations.joining import load_authority_class
from replog.operations.pki.ca_directory import KEY_FILE
from replog.support.file_status import exists
lazy from replog.operations.pki.ca import Authority

from .workdir import CLUSTER_ID_FILE

CLIENTS: Final = "admin"
"""The identity of this cluster's clients. It may add and remove nodes (``node.interface.authorization``)."""


class Certificates:
    """A certificate authority in the ``certificates`` subdirectory of a local cluster.

    Raises:
        ConfigError: The ``cryptography`` package is not installed.
    """

    def __init__(self, folder: Path, settings: Mapping[str, object]) -> None:
        self._folder = folder / "certificates"
        self._cluster_id = folder / CLUSTER_ID_FILE
        self._authority_class = load_authority_class()
        self._authority: Authority | None = None
        configured = settings.get("tls", {})
        self._configured = dict(configured) if isinstance(configured, Mapping) else {}
        self.clients = attrs.evolve(TlsOptions.in_folder(self._folder / CLIENTS), **self._configured)

    def added_to(self, settings: Mapping[str, object], node: str) -> dict[str, object]:
        """Issue a certificate for ``node``, and return ``settings`` with its paths under ``[tls]``."""
        if self._authority is None:
            self._authority = self._open()
            self._authority.issue("client", CLIENTS)
        made = TlsOptions.in_folder(self._authority.issue("node", node))
        files = {"certificate": made.certificate, "key": made.key, "ca": made.ca}
        return {**settings, "tls": {**files, **self._configured}}

    def _open(self) -> Authority:
        if exists(self._folder / KEY_FILE):
            return self._authority_class(self._folder)
        return self._authority_class.found(self._folder, self._cluster_id.read_text())
