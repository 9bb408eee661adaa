"""Snapshot streams that are invalid despite correct digests are refused, and corruption is reported early."""

from contextlib import closing
from pathlib import Path

import pytest

from replog.errors import Damaged
from replog.paxos.ballot import Slot
from replog.storage.state import snapshot_stream
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.row_checksums import seal
from replog.storage.state.snapshot_stream import STREAM_VERSION, Begin, Body, End, Rows, decode_frame, encode_frame
from tests.unit.storage.state_cases import STEP_BYTES, contents, flush

NAME = b"i" * 16
BEGIN = Begin(STREAM_VERSION, NAME, Slot(9))


def rows(tree: int, *pairs: tuple[bytes, bytes]) -> Rows:
    """Return a ``Rows`` frame body whose values carry their checksums, as stored rows do."""
    return Rows(tree, [(key, seal(min(tree, 1), key[:511], value)) for key, value in pairs])


DATA = rows(0, (b"a", b"1"), (b"b", b"2"))
RECORDS = rows(1, (b"meta", b"m"))
END = End((2, 1))
GOLDEN = (
    "000000176bd46554a81fb84e1e363df206a26e339e69a68b94a16203c410696969696969696969696969696969690900000"
    "01b722578dd63db73fa5fb98233faa61f6bfddc153693a172009292c40161c40531ce333c7b92c40162c40532a3688b5c00"
    "0000135059363c918727b52cf5c09bf92d025856bc73f493a172019192c4046d657461c4056df6355d6c00000006353bf08"
    "4de06d3873c8e5919f8bbca0ac3ed985f92a165920201"
)


def stream(*bodies: Body) -> bytes:
    """Encode ``bodies`` as a stream of frames with a valid digest chain."""
    digest = NAME
    frames = []
    for body in bodies:
        frame, digest = encode_frame(body, digest)
        frames.append(frame)
    return b"".join(frames)


def install(path: Path, data: bytes) -> LmdbStateStore:
    """Return a new store that has received ``data`` but has not finished the install."""
    store = LmdbStateStore.open(path, map_step_bytes=STEP_BYTES)
    store.begin_install(NAME)
    store.install_chunk(0, data)
    return store


def test_a_valid_stream_is_installed(tmp_path: Path) -> None:
    """The valid stream installs. The invalid streams in the next test are variations of it."""
    store = install(tmp_path / "state", stream(BEGIN, DATA, RECORDS, END))
    store.finish_install(Slot(9))
    assert contents(store) == ({b"a": b"1", b"b": b"2"}, {b"meta": b"m"}, 9)
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    "bodies",
    [
        (),
        (DATA, RECORDS, END),
        (BEGIN, BEGIN, DATA, RECORDS, END),
        (BEGIN, DATA, RECORDS),
        (BEGIN, DATA, RECORDS, END, END),
        (BEGIN, DATA, RECORDS, End((2, 2))),
        (BEGIN, DATA, END),
        (BEGIN, RECORDS, DATA, END),
        (BEGIN, DATA, Rows(1, []), RECORDS, END),
        (BEGIN, DATA, RECORDS, rows(2, (b"c", b"3")), END),
        (BEGIN, rows(0, (b"b", b"1"), (b"a", b"2")), RECORDS, END),
        (BEGIN, rows(0, (b"a", b"1")), rows(0, (b"a", b"1")), RECORDS, END),
        (BEGIN, rows(0, (b"", b"1"), (b"a", b"2")), RECORDS, END),
        (BEGIN, rows(0, (b"a", b"1"), (b"b" * 600, b"2")), RECORDS, END),
        (BEGIN, Rows(0, [(b"a", b"1"), (b"b", b"2")]), RECORDS, END),
        (BEGIN, Rows(0, [(b"a", DATA.pairs[1][1]), (b"b", DATA.pairs[0][1])]), RECORDS, END),
        (BEGIN, DATA, Rows(1, [(b"meta", seal(0, b"meta", b"m"))]), END),
        (Begin(STREAM_VERSION + 1, NAME, Slot(9)), DATA, RECORDS, END),
        (Begin(STREAM_VERSION, b"j" * 16, Slot(9)), DATA, RECORDS, END),
    ],
)
def test_an_invalid_stream_is_refused(tmp_path: Path, bodies: tuple[Body, ...]) -> None:
    """The receiver treats an invalid stream as corrupt, keeps its state, and can then install a valid stream."""
    store = install(tmp_path / "state", stream(*bodies))
    with pytest.raises(Damaged):
        store.finish_install(Slot(9))
    assert contents(store) == ({}, {}, 0)
    store.begin_install(NAME)
    store.install_chunk(0, stream(BEGIN, DATA, RECORDS, END))
    store.finish_install(Slot(9))
    assert contents(store)[2] == 9
    store.close()


def test_a_corrupt_length_is_detected_from_the_header_alone() -> None:
    """The header's checksum detects a corrupt length.

    Otherwise the receiver could buffer gigabytes before it noticed.
    """
    frame = bytearray(stream(BEGIN)[:24])
    assert decode_frame(frame, 0, NAME) is None
    for bit in range(64):
        damaged = bytearray(frame)
        damaged[bit // 8] ^= 1 << bit % 8
        with pytest.raises(Damaged, match="length"):
            decode_frame(damaged, 0, NAME)


def test_a_frame_is_valid_only_after_its_predecessor() -> None:
    """A frame's digest depends on the previous digest, so the frame is invalid after any other frame."""
    frame, digest = encode_frame(DATA, NAME)
    assert decode_frame(bytearray(frame), 0, NAME) == (DATA, len(frame), digest)
    with pytest.raises(Damaged):
        decode_frame(bytearray(frame), 0, digest)


def test_the_stream_format_is_stable() -> None:
    """The encoding must not change, because nodes of different releases read each other's snapshots."""
    assert stream(BEGIN, DATA, RECORDS, END).hex() == GOLDEN


def test_a_reader_that_goes_back_does_not_continue_the_paused_scan(
    quick_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_stream, "FRAME_BYTES", 200)
    with closing(LmdbStateStore.open(quick_path / "state", map_step_bytes=STEP_BYTES)) as store:
        store.write({b"%03d" % number: bytes(50) for number in range(100)})
        flush(store, 1)
        with closing(store.open_snapshot()) as snapshot:
            beginning, _ = snapshot.read(0, 2000)
            assert snapshot.read(1000, 1000) == (beginning[1000:], False)
