"""The certificates of a local cluster that speaks TLS: made when they are asked for, in its own folder."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs

from replog.client import TlsOptions
from replog.joining import making
from replog.pki.ca_directory import KEY_FILE

from .workdir import CLUSTER_ID_FILE

if TYPE_CHECKING:
    from replog.pki.ca import Authority

CLIENTS: Final = "admin"
"""As whom the clients of this cluster are known: they may add and remove nodes (``node.interface.authorization``)."""


class Certificates:
    """An authority in ``folder``/certificates, for a cluster with these ``settings``.

    Raises
    ------
    ConfigError: the library that makes certificates is not installed.
    """

    def __init__(self, folder: Path, settings: Mapping[str, object]) -> None:
        self._folder = folder / "certificates"
        self._cluster_id = folder / CLUSTER_ID_FILE
        self._making = making()
        self._authority: Authority | None = None
        told = settings.get("tls", {})
        self._told = dict(told) if isinstance(told, Mapping) else {}
        self.clients = attrs.evolve(TlsOptions.in_folder(self._folder / CLIENTS), **self._told)

    def added_to(self, settings: Mapping[str, object], node: str) -> dict[str, object]:
        """The settings of one node, with a new certificate under ``[tls]``."""
        if self._authority is None:
            self._authority = self._open()
            self._authority.issue("client", CLIENTS)
        made = TlsOptions.in_folder(self._authority.issue("node", node))
        files = {"certificate": made.certificate, "key": made.key, "ca": made.ca}
        return {**settings, "tls": {**files, **self._told}}

    def _open(self) -> Authority:
        if (self._folder / KEY_FILE).exists():
            return self._making(self._folder)
        return self._making.found(self._folder, self._cluster_id.read_text())
