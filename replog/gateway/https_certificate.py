"""``HttpsCertificate``: the certificate with which the gateway serves HTTPS. It follows renewals of its files."""

import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import trio

from replog.errors import ConfigError
from replog.net.tls.chain import Chain, chain_of
from replog.net.tls.credentials import check_dates, check_line_breaks, links_in, stamp_of
from replog.net.tls.expiry_log import ExpiryLog
from replog.process.logger import Logger

from .tokens import RELOAD_INTERVAL_S

_log: Final = Logger(__name__)


class HttpsCertificate:
    """A certificate chain and its key. New connections get the latest usable files, and open ones are not touched.

    A pipe can be read only once, so nothing is renewed if a file is a pipe. A certificate from one is not watched.

    Raises:
        ConfigError: The files cannot be loaded. A certificate outside its validity period only causes a warning.
    """

    def __init__(self, certificate: Path, key: Path) -> None:
        self._certificate = str(certificate.absolute())
        self._key = str(key.absolute())
        self._are_files = certificate.is_file() and key.is_file()
        self._used = self._refused = self._stamp() if self._are_files else ()
        self.context = self._newest = self._load()
        """The context to listen with."""
        self.context.sni_callback = self._use_newest  # OpenSSL also calls it for a client that names no server
        self._chain = self._read_chain() if certificate.is_file() else None

    def _use_newest(self, connection: ssl.SSLObject | ssl.SSLSocket, _name: str | None, _context: object) -> None:
        connection.context = self._newest

    async def watch(self) -> None:
        """Reload the files until cancelled, and warn daily while the certificate's renewal is overdue."""
        expiries = ExpiryLog(_log)
        if self._chain is not None and datetime.now(UTC) < (leaf := self._chain.links[0]).valid_from:
            _log.warning("certificate_not_valid_yet", file=self._certificate, valid_from=leaf.valid_from.isoformat())
        while self._chain is not None:
            name = self._chain.links[0].common_name
            expiries.warn_if_overdue(f"HTTPS gateway {name}".rstrip(), self._chain, file=self._certificate)
            await trio.sleep(RELOAD_INTERVAL_S)
            self._reload(self._chain)

    def _reload(self, old: Chain) -> None:
        """Switch to changed files if they are usable now. Refused files are tried again, as they may become valid."""
        if not self._are_files or (seen := self._stamp()) == self._used:
            return
        try:
            context = self._load()
            chain = self._read_chain()
            now = datetime.now(UTC)
            # A public CA's chain may end in an expired certificate that browsers ignore. The old chain has it too.
            for link in chain.links if now < old.valid_until else chain.links[:1]:
                check_dates(f"{chain.describe(link)} in {self._certificate}", link, "have your CA renew it")
        except ConfigError as error:
            if seen != self._refused:
                _log.warning("certificates_not_renewed", reason=str(error))
            self._refused = seen
        else:
            self._newest = context
            self._chain = chain
            self._used = seen
            _log.info("certificates_renewed", valid_until=chain.valid_until.isoformat())

    def _stamp(self) -> tuple[object, ...]:
        return stamp_of(self._certificate), stamp_of(self._key)

    def _read_chain(self) -> Chain:
        return chain_of(links_in(self._certificate), ())

    def _load(self) -> ssl.SSLContext:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        try:
            context.load_cert_chain(self._certificate, self._key, password="")  # never prompts
        except OSError as error:
            if self._are_files:
                check_line_breaks(self._certificate, self._key)
            raise ConfigError(
                f"cannot load the certificate {self._certificate} with the key {self._key} ({error.strerror}); both "
                "must be readable PEM files that belong together, the key must have no password, and the server's "
                "certificate must come before its intermediates."
            ) from None
        return context
