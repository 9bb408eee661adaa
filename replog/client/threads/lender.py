"""Lends an idle connection to the calling threads, so that a lone blocking call needs no switch between threads.

The two switches to the event loop's thread and back cost more CPU than the rest of a call. So while calls come one at a
time, the event loop stops reading the connection. A caller sends its request and reads the reply itself
(``core.idle_exchange``). The event loop recalls the loan as soon as it has other work for the connection, and continues
the request that is in flight. A caller that gets anything but a prompt, successful reply asks for that itself.

A caller can be stopped at any instruction, by a signal handler or a finalizer that raises, blocks or calls the client.
Three rules make that harmless:

1. A caller never changes the protocol's state. It publishes its progress with one assignment, before it sends.
2. A caller holds the loan's lock only while it sends or reads, never while it waits.
3. If the event loop cannot get that lock, it does not trust the byte stream. It shuts the socket down and then reads
   the progress. The protocol resends the request on a new connection, as after any other connection failure.
"""

import select
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from replog.client.core.idle_exchange import IdleExchange, Request
from replog.client.core.protocol import ClientProtocol
from replog.client.core.reads import Answer
from replog.client.pending_submits import Receipt
from replog.client.waiters import Loop, Parked
from replog.net.link import Frames, Link, LinkClosed
from replog.net.tls.channel import TlsError
from replog.wire.codec import FrameError, Kind, decode_payload, encode_frame

LONE_CALLS_MIN: Final = 4
"""The connection is lent after this many calls in a row have found the client idle. Concurrent calls are cheaper on the
event loop, which batches them.
"""
RECALL_S_MAX: Final = 0.1
"""How long the event loop waits for a caller to finish sending or reading, before it gives up the connection."""


def _readable(*descriptors: int) -> Callable[[float], object]:
    """Return a function that waits some milliseconds for data on any of the sockets. Its result is true if there is."""
    if sys.platform == "win32" or not hasattr(select, "poll"):  # Only there does ``select`` take any descriptor.
        return lambda timeout_ms: select.select(descriptors, (), (), timeout_ms / 1000)[0]
    poller = select.poll()
    for descriptor in descriptors:
        poller.register(descriptor, select.POLLIN)
    return poller.poll


def _raise_if_from_handler(error: BaseException | None) -> None:
    """Raise an ``OSError`` that no socket caused, such as the ``TimeoutError`` of a handler for ``SIGALRM``."""
    if isinstance(error, OSError) and error.errno is None and not isinstance(error, TlsError | ConnectionError):
        raise error from None


class Loan:
    """One period in which the calling threads may use a connection, one at a time.

    Args:
        wakeup: A socket that becomes readable when the loan is recalled during a request.
        wait_s_max: How long a caller waits for a reply before it leaves the request to the event loop.
    """

    def __init__(self, link: Link, exchange: IdleExchange, wakeup: socket.socket, wait_s_max: float) -> None:
        self.link = link
        self.exchange = exchange
        self.progress: tuple[int, Request | None] = (exchange.first_sequence, None)
        """The lowest sequence number without a reply, and the request that may be in flight."""
        self.unsent = b""
        """The end of the request, if the socket did not accept all of it."""
        self.unhandled: Frames = ()
        """Received frames that the event loop must handle."""
        self.error: LinkClosed | FrameError | None = None
        """The failure of a read, which the event loop must handle."""
        self.is_recalled = False
        """Whether the event loop has ended the loan. Once true, it stays true."""
        self._callers: set[Request] = set()
        """The requests whose threads are inside ``run``."""
        self._is_interrupted = False
        """Whether an exception has ended a ``run``, which may have left the lock held permanently."""
        self._lock = threading.Lock()
        self._wait_s_max = wait_s_max
        self._wait_for_data = _readable(link.fileno(), wakeup.fileno())

    def run(self, request: Request, now_s: float) -> Receipt | Answer | None:
        """Try to send a request and read its result. After None or an exception, the caller must involve the loop."""
        try:
            self._callers.add(request)
            result = self._exchange(request, now_s)
            self._callers.discard(request)  # Not in a ``finally`` clause, which an exception could end.
        except BaseException:
            self._is_interrupted = True
            self._callers.discard(request)
            raise
        return result

    def _exchange(self, request: Request, now_s: float) -> Receipt | Answer | None:
        if not self._lock.acquire(False):
            return None
        is_sent = self._send(request)
        self._lock.release()  # An exception leaves the lock held, which marks the byte stream as unreliable.
        until_s = min(request.deadline_s, now_s + self._wait_s_max)
        while is_sent and now_s < until_s and self._is_readable(until_s - now_s) and self._lock.acquire(False):
            result = None if self.is_recalled else self._receive(request)
            self._lock.release()
            if result is not None or self.is_recalled or self.unhandled or self.error:
                return result
            now_s = time.monotonic()
        return None

    @property
    def has_callers(self) -> bool:
        """Whether a caller may still be waiting for the socket."""
        return bool(self._callers)

    def _is_readable(self, timeout_s: float) -> object:
        try:
            return self._wait_for_data(1000 * timeout_s)
        except OSError as error:
            _raise_if_from_handler(error)
            return False  # ``select`` fails if the event loop has closed the socket meanwhile.

    def _send(self, request: Request) -> bool:
        sequence, other = self.progress
        # Data on an idle connection may say that it has closed. A command that was never sent has a certain outcome.
        if self.is_recalled or other is not None or self._is_readable(0):
            return False
        message = self.exchange.message(request, sequence)
        if message is None:
            return False
        frame = encode_frame(Kind.CLIENT, (message,))
        self.progress = (sequence, request)
        try:
            self.unsent = frame[self.link.send_once(frame) :]
        except OSError as error:
            _raise_if_from_handler(error)
            self.unsent = frame  # The event loop tries again, and handles the failure.
        return not self.unsent

    def _receive(self, request: Request) -> Receipt | Answer | None:
        sequence = self.progress[0]
        try:
            frames = self.link.read_once()
            messages = decode_payload(Kind.NODE, frames[0][1], list) if len(frames) == 1 else ()
        except (LinkClosed, FrameError) as error:
            _raise_if_from_handler(error.__cause__)
            self.error = error
            return None
        result = self.exchange.result(request, sequence, messages)
        if result is None:
            self.unhandled = frames
        else:
            self.progress = (sequence + 1 if isinstance(result, Receipt) else sequence, None)
        return result

    def read_unasked(self) -> None:
        """Read what the node has sent to the idle connection, including its end. Call this after ``end``."""
        try:
            while not self.link.is_closed and (frames := self.link.read_once()):
                self.unhandled = [*self.unhandled, *frames]
        except (LinkClosed, FrameError) as error:
            self.error = error

    def end(self) -> bool:
        """Keep all callers from using the connection again. Return False if one may be using it, or left it torn."""
        self.is_recalled = True
        return self._lock.acquire(timeout=0 if self._is_interrupted else RECALL_S_MAX)


class Lender:
    """Decides when the calling threads get the connection, and takes it back. Use it on the client's event loop.

    Args:
        wait_s_max: See ``Loan``.

    Raises:
        OSError: The process is out of file descriptors.
    """

    def __init__(self, protocol: ClientProtocol, loop: Loop, wait_s_max: float) -> None:
        self.loan: Loan | None = None
        """The current loan. Any thread may read this."""
        self._protocol = protocol
        self._loop = loop
        self._wait_s_max = wait_s_max
        self._lone_calls = 0
        """The number of calls in a row that have found the client idle."""
        self._uncollected_loan: Loan | None = None
        """The latest loan, until the task that reads the connection has taken what the callers left."""
        self._signalled_loan: Loan | None = None
        """The recalled loan for whose caller a byte is waiting in ``_wakeup_receiver``. That byte must stay until the
        caller has seen it. The socket holds no other byte.
        """
        self._parked_reader = Parked()
        """The task that reads the connection. It waits here while the connection is lent."""
        self._progress_at_check: object = None
        """The loan's progress at the last ``check``."""
        self._wakeup_sender, self._wakeup_receiver = socket.socketpair()
        with suppress(OSError):  # the pair is a TCP connection only on Windows
            self._wakeup_sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def on_call(self) -> None:
        """Count a thread's call that the event loop is about to queue."""
        self._lone_calls = 0 if self._protocol.is_waited_for else self._lone_calls + 1

    def offer(self, link: Link) -> None:
        """Lend the connection if the client is idle and its calls come one at a time."""
        if self._lone_calls < LONE_CALLS_MIN or link.is_closed or link.unsent_bytes:
            return
        if self._signalled_loan is not None:
            if self._signalled_loan.has_callers:
                return
            self._signalled_loan = None
            self._wakeup_receiver.recv(1)
        if (exchange := self._protocol.idle_exchange()) is not None:
            link.pause()
            link.use_own_buffers()
            self.loan = self._uncollected_loan = Loan(link, exchange, self._wakeup_receiver, self._wait_s_max)

    def recall(self) -> None:
        """End the loan, if there is one, and bring the protocol up to date with what the callers have sent."""
        loan, self.loan = self.loan, None
        if loan is None:
            return
        if not loan.end():
            loan.link.abandon()
        sequence, request = loan.progress
        self._protocol.resume(loan.exchange, sequence, request)
        if request is not None:
            request.waiter.is_queued = True
            self._signalled_loan = loan
            self._wakeup_sender.send(b"\0")
            if loan.unsent:
                loan.link.write(loan.unsent)
        else:
            loan.read_unasked()
        self._loop.wake(self._parked_reader)

    @property
    def has_link_failed(self) -> bool:
        """Whether the recalled connection has ended. A command that is never sent on it keeps a certain outcome."""
        return self._uncollected_loan is not None and self._uncollected_loan.error is not None

    def check(self) -> None:
        """Recall the loan if no caller has used it since the last check, or the node has sent something unasked.

        The event loop then reads the connection again, so an idle client needs no further checks.
        """
        if (loan := self.loan) is not None:
            progress = loan.progress
            _, in_flight = progress
            is_unused = progress is self._progress_at_check
            if is_unused or (in_flight is None and _readable(loan.link.fileno())(0)):
                self.recall()
            self._progress_at_check = progress

    async def wait_for_return(self, on_frames: Callable[[Frames], None]) -> None:
        """Wait until the connection is not lent, and pass the frames that the callers have left to ``on_frames``.

        Raises:
            LinkClosed, FrameError: A read of the lent connection has failed.
        """
        while (loan := self._uncollected_loan) is not None:
            while self.loan is not None:
                await self._loop.park(self._parked_reader)
            self._uncollected_loan = None
            if not loan.link.is_closed:
                on_frames(loan.unhandled)
            if loan.error is not None:
                raise loan.error

    def on_lost(self) -> None:
        """Forget a connection that is about to be closed."""
        self.recall()
        self._uncollected_loan = None
        self._lone_calls = 0

    def close(self) -> None:
        self._wakeup_sender.close()
        self._wakeup_receiver.close()
