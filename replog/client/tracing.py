"""OpenTelemetry spans for client calls, with child spans for the leader's latency stages. Requires ``replog[otel]``.

The program's sampler decides which traces are recorded. The id of one sampled trace is sent with each batch of
commands, so that ``replog status --slow`` can show it.

Spans must not contain payloads, replies or error messages, which may be confidential.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import attrs
from opentelemetry import trace
from opentelemetry.trace import Span, SpanKind, StatusCode

from replog.errors import ReplogError
from replog.net.tls.credentials import TlsChoice

from .client import Client, Consistency
from .core.reads import Answer
from .options import ClientOptions
from .pending_submits import Receipt, Timing

PARTS: Final = ("queue", "log_write", "quorum", "apply")


class TracedClient(Client):
    """A client that creates a span for each call. ``connect`` returns it if ``ClientOptions.tracing`` is set."""

    def __init__(
        self, endpoints: Sequence[str], *, name: str = "", options: ClientOptions | None = None, tls: TlsChoice = None
    ) -> None:
        timed = attrs.evolve(options or ClientOptions(), timing=True)
        super().__init__(endpoints, name=name, options=timed, tls=tls)
        self._tracer = trace.get_tracer("replog")

    async def submit(self, payload: bytes, *, timeout: float | None = None) -> Receipt:  # noqa: ASYNC109
        """Run ``Client.submit`` in a ``replog.submit`` span."""
        with self._span("submit") as span:
            began_ns = self._begin_trace(span)
            receipt = await super().submit(payload, timeout=timeout)
            self._record_stages(span, [receipt], began_ns)
            return receipt

    async def submit_many(self, payloads: Sequence[bytes], *, timeout: float | None = None) -> list[Receipt]:  # noqa: ASYNC109
        """Run ``Client.submit_many`` in a ``replog.submit_many`` span."""
        with self._span("submit_many") as span:
            began_ns = self._begin_trace(span)
            receipts = await super().submit_many(payloads, timeout=timeout)
            self._record_stages(span, receipts, began_ns)
            return receipts

    async def read(
        self,
        request: bytes,
        *,
        consistency: Consistency = "linearizable",
        min_slot: int = 0,
        timeout: float | None = None,  # noqa: ASYNC109
    ) -> Answer:
        """Run ``Client.read`` in a ``replog.query`` span."""
        with self._span("query") as span:
            answer = await super().read(request, consistency=consistency, min_slot=min_slot, timeout=timeout)
            span.set_attribute("replog.applied_through", answer.applied_through)
            return answer

    @contextmanager
    def _span(self, name: str) -> Iterator[Span]:
        with self._tracer.start_as_current_span(
            f"replog.{name}", kind=SpanKind.CLIENT, record_exception=False, set_status_on_exception=False
        ) as span:
            try:
                yield span
            except ReplogError as error:
                span.set_status(StatusCode.ERROR, type(error).__name__)
                raise

    def _begin_trace(self, span: Span) -> int:
        """Send the span's trace id, if sampled, with the next batch of commands. Return the wall-clock time in
        nanoseconds.
        """
        context = span.get_span_context()
        if span.is_recording() and context.trace_flags.sampled:
            self._io_loop.trace(f"00-{context.trace_id:032x}-{context.span_id:016x}-01")
        return time.time_ns()

    def _record_stages(self, span: Span, receipts: Sequence[Receipt], began_ns: int) -> None:
        if not span.is_recording() or not receipts:
            return
        last = receipts[-1]
        span.set_attributes({"replog.commands": len(receipts), "replog.slot": last.slot})
        if last.timing is None:
            return
        span.set_attribute("replog.decisive", last.timing.decisive)
        for name, (part_began_ns, part_ended_ns) in parts(last.timing, began_ns, time.time_ns()).items():
            self._tracer.start_span(f"replog.{name}", start_time=part_began_ns).end(part_ended_ns)


def parts(timing: Timing, began_ns: int, ended_ns: int) -> dict[str, tuple[int, int]]:
    """Estimate when each latency stage at the leader (queue, log write, quorum, apply) began and ended.

    The times are in nanoseconds on the caller's clock. The leader reports only durations, so the network delay is
    assumed to be equal in both directions. Queueing time from before the call began is cut off.
    """
    lengths_s = (timing.queue_s, timing.log_write_s, timing.quorum_s, timing.apply_s)
    lengths_ns = [int(1e9 * seconds) for seconds in lengths_s]
    at_ns = ended_ns - max(0, ended_ns - began_ns - sum(lengths_ns)) // 2
    found: dict[str, tuple[int, int]] = {}
    for name, length_ns in zip(reversed(PARTS), reversed(lengths_ns), strict=True):
        part_began_ns = max(began_ns, at_ns - length_ns)
        found[name] = (part_began_ns, at_ns)
        at_ns = part_began_ns
    return found
