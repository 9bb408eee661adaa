"""PostgreSQL gets spare WAL segments under the names that it will look for."""

from bench.peers import wal_segments
from bench.peers.wal_segments import SEGMENT_BYTES, add_spare_segments


def test_spare_segments_follow_the_last_used_one_and_do_not_accumulate(tmp_path, monkeypatch):
    monkeypatch.setattr(wal_segments, "SPARE_SEGMENTS", 2)
    (used := tmp_path / "0000000100000002000000FE").write_bytes(b"\x10\xd1")
    for _ in range(2):
        add_spare_segments(tmp_path)
        assert {path.name: path.stat().st_size for path in tmp_path.iterdir()} == {
            used.name: 2,
            "0000000100000002000000FF": SEGMENT_BYTES,
            "000000010000000300000000": SEGMENT_BYTES,
        }
