"""Fuzz every decoder of untrusted bytes. Each input must give a value or the decoder's documented error.

    python -m tests.verification.fuzz.decoders --inputs 10_000_000

Inputs are valid samples with changed, deleted or inserted bytes. One takes about a microsecond, so ten million per
decoder take some minutes, where hypothesis would take hours. Any other exception is reported with its input.
"""

import argparse
import contextlib
import faulthandler
import random
import ssl
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from uuid import UUID

import attrs
import msgspec

import replog
from replog.apply.deltas.delta import Counts, Delta, compress, decode_delta, decompress, encode_delta
from replog.apply.deltas.parts import split
from replog.apply.submission_format import Certificate, CodeInForce, Guard, MalformedSubmission, Tick, decode_submission
from replog.client.watch import decode_cursor, encode_cursor
from replog.errors import Damaged
from replog.net.tls.certificate import read_certificate
from replog.paxos.ballot import BALLOT_ZERO, Slot
from replog.paxos.values import Batch, BatchName, MalformedValue, NoOp, decode_membership, decode_value, encode_value
from replog.recipes import Store
from replog.service.calls.methods import decode_request
from replog.service.values.value_codecs import pack
from replog.sim import ServiceWorkload
from replog.storage.state.snapshot_stream import STREAM_VERSION, Begin, End, Rows, decode_frame, encode_frame
from replog.testing import Sandbox
from replog.wire.addresses import split_address
from replog.wire.codec import HEADER_BYTES, FrameError, FrameSplitter, Kind, decode_payload
from replog.wire.status import NodeStatus, decode_status, encode_status
from tests.certificates import cluster_certificates
from tests.unit.service.flags import Conflict
from tests.unit.service.test_value_codecs import Access, Color, Page, Price, Tree
from tests.unit.wire.samples import MEMBERSHIPS, SUBMISSIONS, frames

_Nested = tuple[dict[str, tuple[int, timedelta]], Page[Tree] | Price | set[UUID] | datetime | None, Access]
INPUTS = 10_000_000
_VERIFICATION_ENTRIES = (Guard(), CodeInForce("v2", is_guarded=True), Certificate(b"p" * 16, 7, b"d" * 16, "v2", 1))
_FROM_ONE_SAMPLE = 16
"""How many successive mutations a sample gets before the fuzzer returns to the original."""


@attrs.frozen
class Decoder:
    """A decoding function, the exceptions that it may raise, and valid inputs."""

    name: str
    decode: Callable[[bytes], object]
    errors: tuple[type[Exception], ...]
    samples: Sequence[bytes]


def _split(data: bytes) -> object:
    return FrameSplitter(frozenset(Kind), 2**20).feed(data)


def _snapshot_frame(data: bytes) -> object:
    return decode_frame(bytearray(data), 0, b"i" * 16)


def _address(data: bytes) -> object:
    return split_address(data.decode("latin-1"))


def _cursor(data: bytes) -> object:
    return decode_cursor(b"flags/", data.decode("latin-1"))


def _certificates() -> list[bytes]:
    """Return the certificates of a node, a client and a CA."""
    with tempfile.TemporaryDirectory() as folder:
        made = cluster_certificates(Path(folder), "shop", nodes=1)
        return [ssl.PEM_cert_to_DER_cert(path.read_text()) for path in sorted(made.rglob("*.crt"))]


class _Everything(Store):
    """A service with a parameter of every supported type, and the recipes."""

    @replog.query
    def echo(self, value: _Nested) -> _Nested:
        raise Conflict(value, Color.RED, {1: [Decimal(1)]})


def _service_decoders() -> Iterator[Decoder]:
    """Requests and replies. A node turns any exception of a request into an error reply."""
    workload, draw, sandbox = ServiceWorkload(_Everything), random.Random(0), Sandbox(_Everything())
    layout = _Everything._replog_layout
    requests = [call for _ in range(40) for call in (workload.command(draw, 1, 1), workload.query(draw, 1))]

    def arguments(data: bytes) -> object:
        request = decode_request(data)
        return layout.method(request.method, 1).structure(request.arguments)

    def reply(data: bytes) -> object:
        with contextlib.suppress(replog.Rejected):
            return layout.methods["echo"].decode_reply(data)

    def answered(data: bytes) -> object:
        return sandbox.query(data)

    yield Decoder("service requests", arguments, (ValueError, TypeError, LookupError, ArithmeticError), requests)
    echoes = [request for request in requests if decode_request(request).method == "echo"]
    results = [pack((0, decode_request(request).arguments["value"])) for request in echoes]
    yield Decoder("service replies", reply, (TypeError,), [*results, *map(sandbox.query, echoes)])
    shell = [pack(("?encode", {"method": "echo", "arguments": {"value": '[{"a": [1, "2h"]}, null, 1]'}}))]
    shell += [pack(("?query", {"method": "echo", "request": echoes[0]}))]
    yield Decoder("service shell", answered, (replog.CommandFailed,), shell)


def decoders() -> Iterator[Decoder]:
    """Return every decoder of untrusted bytes."""
    wire = list(frames().values())
    yield Decoder("frames", _split, (FrameError,), [frame for _, frame in wire])
    for kind in Kind:
        payloads = [frame[HEADER_BYTES:] for other, frame in wire if other is kind]
        yield Decoder(
            f"{kind.name.lower()} payloads", partial(decode_payload, kind, wanted=object), (FrameError,), payloads
        )
    submissions = [msgspec.msgpack.encode(submission) for submission in (*SUBMISSIONS, Tick(), *_VERIFICATION_ENTRIES)]
    yield Decoder("submissions", decode_submission, (MalformedSubmission,), submissions)
    values = [encode_value(value) for value in (NoOp(), Batch(1, [b"one", b"two"]), *MEMBERSHIPS.values())]
    delta = encode_delta(Delta([(b"key", b"value")], [(0, 1)], [], [], {b"timer": None}, [], [], None, 7, Counts()))
    packed = compress(delta, submissions)
    values += split(Batch(1, [b"one"]), BALLOT_ZERO, BatchName(Slot(1), BALLOT_ZERO), packed, part_bytes=30)
    yield Decoder("deltas", decode_delta, (MalformedValue,), [bytes(delta)])
    yield Decoder("compressed deltas", partial(decompress, submissions=submissions), (MalformedValue,), [packed])
    yield Decoder("values", decode_value, (MalformedValue,), values)
    yield Decoder("memberships", decode_membership, (), values)
    bodies = (Begin(STREAM_VERSION, b"i" * 16, Slot(9)), Rows(0, [(b"key", b"value")]), End((2, 1)))
    yield Decoder("snapshots", _snapshot_frame, (Damaged,), [encode_frame(body, b"i" * 16)[0] for body in bodies])
    yield Decoder("reports", decode_status, (FrameError,), [encode_status(NodeStatus(node="n1", cluster_id="ab"))])
    yield Decoder("certificates", read_certificate, (ValueError,), _certificates())
    yield Decoder("cursors", _cursor, (ValueError,), [encode_cursor(b"flags/", 70_000, b"d" * 8).encode()])
    yield Decoder("addresses", _address, (ValueError,), [b"10.0.0.1:7101", b"[fe80::1%eth0]:7101", b"node.example:1"])
    yield from _service_decoders()


def feed(decoder: Decoder, inputs: int, seed: int) -> int:
    """Fuzz a decoder and return how many inputs were valid. Raise ``AssertionError`` on an undocumented exception."""
    draw, decode, errors = random.Random(f"{decoder.name} {seed}"), decoder.decode, decoder.errors
    bits, samples = draw.getrandbits, decoder.samples
    sound = 0
    for number in range(inputs):
        drawn = bits(40)
        if not number % _FROM_ONE_SAMPLE:
            data = bytearray(samples[drawn % len(samples)])
        place, value = (drawn >> 16) % (len(data) + 1), drawn & 255
        if drawn & 0x1F00:
            data[place : place + 1] = bytes((value,))
        else:
            _change_length(data, place, value)
        try:
            decode(bytes(data))
            sound += 1
        except errors:
            pass
        except Exception as error:
            raise AssertionError(f"{decoder.name}: {type(error).__name__} on the input {bytes(data).hex()}") from error
    return sound


def _change_length(data: bytearray, place: int, value: int) -> None:
    match value % 4:
        case 0:
            del data[place:]
        case 1:
            data[place:place] = data[:value]
        case 2:
            data.insert(place, value)
        case 3:
            del data[place : place + value % 16]


def main() -> None:
    """Fuzz every decoder, and print the results."""
    parser = argparse.ArgumentParser(prog="python -m tests.verification.fuzz.decoders", description=__doc__)
    parser.add_argument("--inputs", type=int, default=INPUTS, help="for each decoder")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().getrandbits(32))
    parser.add_argument("--only", default="", help="only decoders whose name contains this")
    words = parser.parse_args()
    faulthandler.enable()
    print(f"{words.inputs:,} inputs each, --seed {words.seed}")
    for decoder in decoders():
        if words.only not in decoder.name:
            continue
        began_s = time.monotonic()
        sound = feed(decoder, words.inputs, words.seed)
        print(f"{decoder.name:20} {time.monotonic() - began_s:6.1f} s, {sound / words.inputs:.0%} sound", flush=True)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main()
        sys.exit(0)
    sys.exit(130)
