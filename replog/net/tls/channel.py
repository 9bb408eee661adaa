"""TLS 1.3 under a link: bytes go in and come out, and a socket that speaks so.

``TlsChannel`` knows no socket. ``TlsSocket`` joins one with a non-blocking socket and is used like it, so a link over
TLS is the same link; one without TLS has nothing to do with any of this.

What is received is read in pieces that a buffer of OpenSSL's need not grow for: it would keep its size.

Never: let a byte through before the handshake is done; wait.

Where the records of a TLS stream begin and end, so that nobody is given more of them at a time than is done soon.

What a record holds is encrypted, and one that asks for new keys costs fifty times as much as one that brings a byte.
OpenSSL goes through all that it is given, and says nothing of them.

Never: look at more than a record's head.
"""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

HEAD_BYTES: Final = 5
RECORDS_AT_ONCE_MAX: Final = 64


class Records:
    """Of one direction, from the end of the handshake on."""

    def __init__(self) -> None:
        self._head = b""
        self._rest_bytes = 0
        self._is_inside = False
        self.begun = 0
        """How many there were."""

    def end_of_piece(self, data: memoryview, start: int, end: int) -> int:
        """Up to where ``data``, from ``start`` on, holds no more records than may be gone through at once."""
        at = start
        if not self._is_inside and end - at > HEAD_BYTES and data[at + 3] * 256 + data[at + 4] == end - at - HEAD_BYTES:
            self.begun += 1  # just one, as nearly always
            return end
        for _ in range(RECORDS_AT_ONCE_MAX):
            at += self._rest_bytes
            if at >= end:
                self._rest_bytes = at - end
                self._is_inside = at > end
                return end
            had = len(self._head)
            self._head += data[at : at + HEAD_BYTES - had]
            at += len(self._head) - had
            self._rest_bytes = 0
            if len(self._head) < HEAD_BYTES:
                self._is_inside = True
                return end
            self._rest_bytes, self._head = int.from_bytes(self._head[3:]), b""
            self.begun += 1
        self._is_inside = True
        return at


TLS_CHUNK_BYTES: Final = 64 * 1024
"""So much is encrypted, or received, at a time."""
_RECORD_HEAD_BYTES: Final = 5
HANDSHAKE_RECORDS_MAX: Final = 64
"""Each costs a call of OpenSSL. A handshake has about five; a stranger may cut his into a hundred thousand."""
SILENT_RECORDS_MAX: Final = 64
"""Of one link, as long as it lasts: a farewell, new keys. No end of ours asks for any."""
CUT_OFF: Final = "cut off without a farewell"

_SIGNS: Final = {
    "CERTIFICATE_VERIFY_FAILED": "its certificate is not accepted here: {detail}",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it shows no certificate; give it one (`replog cert` makes them)",
    "CERTIFICATE_REQUIRED": "the other end wants a certificate, and none was shown",
    "ALERT_UNKNOWN_CA": "the other end does not know the authority (CA) of this certificate: its `ca` file lacks it",
    "ALERT_CERTIFICATE_EXPIRED": "the other end says that this certificate has expired, or is not valid yet; renew it, "
    "and compare the clocks",
    "ALERT_BAD_CERTIFICATE": "the other end does not accept this certificate, and its log says why",
    "ALERT_UNSUPPORTED_CERTIFICATE": "the other end does not take this certificate for a node's, but for a client's",
    "ALERT_PROTOCOL_VERSION": "the other end does not speak TLS 1.3",
    "UNSUPPORTED_PROTOCOL": "the other end does not speak TLS 1.3",
    "WRONG_VERSION_NUMBER": "what came is no TLS",
    "PACKET_LENGTH_TOO_LONG": "what came is no TLS",
    "RECORD_LAYER_FAILURE": "what came was changed on the way, or is no TLS",
    "DECRYPTION_FAILED_OR_BAD_RECORD_MAC": "what came was changed on the way, or is no TLS",
}
"""What OpenSSL's reasons mean, by a part of their names."""
_STEPS: Final = {
    9: "it is not valid yet; compare the clocks",
    10: "it has expired; renew it, and compare the clocks",
    18: "it is signed by nobody but its holder",
    19: "its authority (CA) is not in the `ca` file of this end",
    20: "its authority (CA) is not in the `ca` file of this end",
    26: "it is for clients, and a node's is wanted",
}
"""What OpenSSL finds wrong with a certificate, by its number (X509_V_ERR_...): its words change with its versions."""


class TlsError(OSError):
    """One end does not accept the other, or what came is no TLS; says what to look at."""


class HungUp(TlsError):
    """The other end ended the link within the handshake, as one does that speaks no TLS."""


class TlsChannel:
    """One side of a connection."""

    def __init__(self, context: ssl.SSLContext, *, is_server: bool) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self.put: Final[Callable[[bytes | memoryview], int]] = self._incoming.write
        """Takes what came from the other end."""
        self.take: Final[Callable[[], bytes]] = self._outgoing.read
        """Returns what the other end is to be sent."""
        self.encrypt: Final[Callable[[bytes | memoryview], int]] = self._tls.write
        """Returns how much of it was taken."""
        self.records_read = 0
        """Those that brought something."""
        self.is_over = False
        """Whether the other end has said farewell."""

    def shake_hands(self) -> bool:
        """As far as what has come allows; whether it is done. Raises ``TlsError``; what is taken then says why."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise TlsError(in_words(error)) from error
        return True

    @property
    def certificate(self) -> bytes:
        """The other end's, verified."""
        return self._tls.getpeercert(binary_form=True) or b""

    def decrypt_into(self, buffer: memoryview) -> int:
        """All that is whole of what came; 0: nothing is, or ``is_over``. Raises ``TlsError``."""
        total = 0
        try:
            while self._incoming.pending:
                count = cast(int, self._tls.read(len(buffer) - total, buffer[total:] if total else buffer))
                if not count:
                    self.is_over = True
                    break
                total += count
                self.records_read += 1
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            raise TlsError(in_words(error)) from error
        return total

    def say_farewell(self) -> None:
        """So that the other end knows that nothing was cut off."""
        with suppress(ssl.SSLError):  # it waits for an answer that nobody will read
            self._tls.unwrap()


class _Scratch(threading.local):
    """Where the links of one thread receive what is still encrypted."""

    def __init__(self) -> None:
        self.received = memoryview(bytearray(TLS_CHUNK_BYTES))


_scratch = _Scratch()


class TlsSocket:
    """A connected, non-blocking socket whose bytes are encrypted."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, *, is_server: bool) -> None:
        self._sock = sock
        self._channel = TlsChannel(context, is_server=is_server)
        self._received = _scratch.received
        self._encrypted: bytes | memoryview = b""
        """What the socket has not taken yet."""
        self._encrypted_count = 0
        """How much was to be sent with it."""
        self._head = b""
        self._record_rest_bytes = 0
        self._records_begun = 0
        self._records = Records()
        self.bytes_sent = 0
        self.bytes_received = 0

    def shake_hands(self) -> bool:
        """As far as what has come allows; whether it is done. To be called again when the socket is readable.

        Raises ``TlsError``; the other end has been told.
        """
        try:
            while not self._channel.shake_hands():
                self._flush()
                if not self._receive_of_handshake():
                    return False
        except TlsError:
            with suppress(OSError):
                self._flush()
            raise
        self._flush()
        return True

    @property
    def certificate(self) -> bytes:
        """The other end's, verified."""
        return self._channel.certificate

    def _receive_of_handshake(self) -> bool:
        """A part of one record and nothing behind it: who waits for the socket would not hear of what was taken out of
        it. Whether anything was there.
        """
        if self._records_begun > HANDSHAKE_RECORDS_MAX:
            raise TlsError(f"its handshake comes in more than {HANDSHAKE_RECORDS_MAX} pieces, as no honest one does")
        try:
            data = self._sock.recv(self._record_rest_bytes or _RECORD_HEAD_BYTES - len(self._head))
        except BlockingIOError:
            return False
        if not data:
            raise HungUp("the other end ended the link within the handshake: does it speak TLS?")
        if self._record_rest_bytes:
            self._record_rest_bytes -= len(data)
        else:
            self._head += data
            if len(self._head) == _RECORD_HEAD_BYTES:
                self._record_rest_bytes, self._head = int.from_bytes(self._head[3:]), b""
                self._records_begun += 1
        self.bytes_received += len(data)
        self._channel.put(data)
        return True

    def send(self, data: bytes | memoryview) -> int:
        """How much has left; what has not is to be given again, first."""
        sent = 0
        while sent < len(data):
            if not self._encrypted_count:
                self._encrypted_count = self._channel.encrypt(memoryview(data)[sent : sent + TLS_CHUNK_BYTES])
            if not self._flush():
                break
            sent += self._encrypted_count
            self._encrypted_count = 0
        return sent

    def _flush(self) -> bool:
        """Whether the socket has taken everything."""
        while encrypted := self._encrypted or self._channel.take():
            self._encrypted = encrypted
            try:
                sent = self._sock.send(encrypted)
            except BlockingIOError:
                return False
            self.bytes_sent += sent
            self._encrypted = memoryview(encrypted)[sent:] if sent < len(encrypted) else b""
        return True

    def recv_into(self, buffer: memoryview) -> int:
        """How much came; 0: the other end has said farewell. ``buffer`` is larger than a piece and a record.

        Raises
        ------
        BlockingIOError: nothing, or nothing whole.
        ConnectionResetError: there is no other end, and it has said no farewell.
        TlsError: what came is no TLS, or the other end does not accept this one.
        """
        count = self._sock.recv_into(self._received)
        if not count:
            if self._channel.is_over:
                return 0
            raise ConnectionResetError(CUT_OFF)
        self.bytes_received += count
        received, records, channel = self._received[:count], self._records, self._channel
        total = start = 0
        while start < count:
            end = records.end_of_piece(received, start, count)
            channel.put(received[start:end] if end - start < count else received)
            total += channel.decrypt_into(buffer[total:] if total else buffer)
            if records.begun > channel.records_read + SILENT_RECORDS_MAX:
                raise TlsError("the other end asks for new keys again and again, or says nothing in many records")
            start = end
        if not total and not self._channel.is_over:
            raise BlockingIOError
        return total

    def say_farewell(self) -> None:
        """If the socket takes it at once; it is closed next."""
        with suppress(OSError, ValueError):
            self._channel.say_farewell()
            self._flush()


def in_words(error: ssl.SSLError) -> str:
    """What OpenSSL says, as an operator would."""
    detail = _STEPS.get(getattr(error, "verify_code", 0), getattr(error, "verify_message", ""))
    reason = error.reason or str(error)
    for sign, words in _SIGNS.items():
        if sign in reason:
            return words.format(detail=detail)
    return f"TLS failed: {reason.lower().replace('_', ' ')}"
