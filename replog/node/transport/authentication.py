"""What a node's links have to prove: TLS as it is set, and a certificate that fits what is said over them.

What a certificate allows its holder to do is not decided here, but by whoever asks a link for its ``principal``.

Never: take anybody for a node that he does not prove to be, unless links without TLS are let in.
"""

from __future__ import annotations

from typing import Final

from replog.net.dial import secure_dialled
from replog.net.link import Link, Untrusted
from replog.net.tls.channel import HungUp, TlsError
from replog.net.tls.credentials import TLS_OFF, Credentials, TlsOptions
from replog.paxos.ballot import NodeId
from replog.wire.codec import TLS_HANDSHAKE, Hello, Kind, Welcome, encode_frame
from replog.wire.principal import impostor

TLS_ONLY: Final = (
    "this node speaks TLS only: show it a certificate, as connect(tls=...) or by the variable REPLOG_TLS; `replog cert "
    "client` makes one"
)


class Trust:
    """Of one node.

    Raises
    ------
    ConfigError: the files of ``options`` can't be used.
    """

    def __init__(self, options: TlsOptions) -> None:
        self.credentials = None if options.mode == "off" else Credentials(options, is_of_node=True)
        self._plain_next: set[str] = set()
        """Where a peer hung up when TLS began."""

    @property
    def shown(self) -> Credentials | TlsOptions:
        """With what this node asks others: never with files as they are at the moment, which may be half copied."""
        return self.credentials or TLS_OFF

    async def on_accepted(self, link: Link) -> None:
        """Somebody has dialled this node: it shakes hands if TLS comes. Whoever is not let in is told why.

        Raises ``Untrusted``, ``LinkClosed`` and ``FrameError``.
        """
        if self.credentials is None:
            return
        if await link.begins_with(TLS_HANDSHAKE):
            certificate = await link.secure(self.credentials, is_server=True)
            try:
                link.principal = self.credentials.recognise(certificate, is_server=True)
            except TlsError as error:
                await _refuse(link, f"this node does not accept the certificate: {error}")
                raise Untrusted(str(error)) from error
        elif self.credentials.is_required:
            await _refuse(link, TLS_ONLY)
            raise Untrusted("it speaks no TLS, and [tls] mode is required here: give it a certificate")

    async def on_dialled(self, link: Link, peer: NodeId) -> None:
        """This node has dialled a peer, and is to find no other one. Raises ``Untrusted`` and ``LinkClosed``.

        A peer is dialled until there is a link. So while both ways are accepted they take turns at each of its
        addresses; see ``dialing.greet``.
        """
        credentials, place = self.credentials, link.peer_address
        if credentials is None:
            return
        if place in self._plain_next:
            self._plain_next.discard(place)
            return
        try:
            await secure_dialled(link, credentials)
        except Untrusted as error:
            if isinstance(error.__cause__, HungUp) and not credentials.is_required:
                self._plain_next.add(place)
            raise
        if why := impostor(link.principal, peer):
            raise Untrusted(why)

    def refusal_of(self, link: Link, hello: Hello) -> str:
        """Empty, or why whoever says this hello is not who he says. Any certificate will do for a client."""
        return impostor(link.principal, NodeId(hello.node)) if hello.node else ""


async def _refuse(link: Link, refusal: str) -> None:
    """Whoever proves nothing hears nothing else of this cluster."""
    await link.receive()  # closed over unread bytes, a link would take the answer with it
    link.write(encode_frame(Kind.WELCOME, Welcome(b"", 0, b"", refusal)))
