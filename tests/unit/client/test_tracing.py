"""OpenTelemetry spans of client calls follow the program's sampler, include the leader's timing, and omit payloads."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from replog.client import ClientOptions, connect, tracing
from replog.client.pending_submits import Timing
from replog.client.tracing import PARTS, parts
from replog.errors import CommandFailed
from tests.unit.node.in_process_cluster import running_cluster

TRACING = ClientOptions(tracing=True)


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> Iterator[InMemorySpanExporter]:
    """Collect the recorded spans. The tracer is patched in, because a process can set its provider only once."""
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(tracing.trace, "get_tracer", provider.get_tracer)
    yield exporter
    provider.shutdown()


def children(spans: InMemorySpanExporter, parent: ReadableSpan) -> list[ReadableSpan]:
    return [
        span for span in spans.get_finished_spans() if span.parent and span.parent.span_id == parent.context.span_id
    ]


@pytest.mark.slow
async def test_a_call_span_contains_non_overlapping_child_spans(tmp_path: Path, spans: InMemorySpanExporter) -> None:
    """A call's child spans lie inside it and do not overlap, and ``status --slow`` shows its trace id."""
    async with running_cluster(tmp_path) as cluster, connect(cluster.endpoints, options=TRACING) as client:
        await client.submit(b"opens the session")
        spans.clear()
        receipt = await client.submit(b"a")
        (call,) = [span for span in spans.get_finished_spans() if span.name == "replog.submit"]
        assert call.attributes is not None
        assert call.attributes["replog.slot"] == receipt.slot
        if receipt.timing is not None:  # None if the leader has changed
            found = sorted(children(spans, call), key=lambda span: span.start_time or 0)
            assert [span.name for span in found] == [f"replog.{part}" for part in PARTS]
            edges = [edge or 0 for span in found for edge in (span.start_time, span.end_time)]
            assert edges == sorted(edges)
            assert (call.start_time or 0) <= edges[0]
            assert edges[-1] <= (call.end_time or 0)
            slow = (await cluster.leader()).node.status().slow
            assert f"{call.context.trace_id:032x}" in [slot.trace for slot in slot_of(slow, receipt.slot)]
        await client.query(b"a")
        assert spans.get_finished_spans()[-1].name == "replog.query"


def slot_of(slow: list, number: int) -> list:  # type: ignore[type-arg]
    return [slot for slot in slow if slot.slot == number]


@pytest.mark.slow
async def test_a_failed_span_records_only_the_error_type(tmp_path: Path, spans: InMemorySpanExporter) -> None:
    """A failed span records only the error type, because the error text may be confidential."""
    async with running_cluster(tmp_path) as cluster, connect(cluster.endpoints, options=TRACING) as client:
        with pytest.raises(CommandFailed):
            await client.submit(b"!secret")
    (call,) = [span for span in spans.get_finished_spans() if span.name == "replog.submit"]
    assert call.status.description == "CommandFailed"
    assert call.events == ()


@pytest.mark.slow
async def test_nodes_record_no_trace_id_without_a_tracer_provider(tmp_path: Path) -> None:
    """Without a tracer provider, the nodes record no trace id."""
    assert isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)
    async with running_cluster(tmp_path) as cluster, connect(cluster.endpoints, options=TRACING) as client:
        await client.submit(b"a")
        assert {slot.trace for member in cluster.members for slot in member.node.status().slow} == {""}


def test_leader_phases_are_centred_in_the_call_span_and_clipped() -> None:
    """The leader's phases are centred in the call's span, and time before the call began is clipped."""
    timing = Timing(0.000_001, 0.000_002, 0.000_003, 0.000_004, "n2")
    assert list(parts(timing, 0, 20_000).values()) == [
        (11_000, 15_000),
        (8_000, 11_000),
        (6_000, 8_000),
        (5_000, 6_000),
    ]
    late = parts(timing, 15_000, 24_000)
    assert late["queue"] == (15_000, 15_000)
    assert late["apply"] == (20_000, 24_000)


async def test_missing_opentelemetry_raises_an_error_that_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    """With tracing on and OpenTelemetry missing, ``connect`` raises an error that names the extra to install."""
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    monkeypatch.delitem(sys.modules, "replog.client.tracing")
    with pytest.raises(ImportError, match=r"replog\[otel\]"):
        async with connect(["127.0.0.1:1"], options=TRACING):
            pass
