"""``replog dev`` prints the traceback of a state machine that raises."""

import json
from pathlib import Path

from replog.cli.node.node_log_tracebacks import TracebackReader


def test_the_reader_skips_earlier_runs_and_other_lines_and_waits_for_a_whole_line(tmp_path: Path) -> None:
    path = tmp_path / "n1.log"
    event = {"event": "apply_failed", "node": "n1", "slot": 7, "error": "KeyError", "suppressed": 3, "stack": "a\nb"}
    line = json.dumps(event).encode() + b"\n"
    path.write_bytes(line)
    reader = TracebackReader(tmp_path)
    with path.open("ab", buffering=0) as file:
        file.write(b'printed \xff\n[1]\n{"event": "stopped"}\n' + line[:20])
        assert list(reader.read_new([path, tmp_path / "n2.log"])) == []
        file.write(line[20:])
    expected = ["n1: apply raised KeyError in slot 7 (earlier failures not shown: 3)\na\nb"]
    assert list(reader.read_new([path])) == expected
    assert list(reader.read_new([path])) == []
    path.write_bytes(line)
    assert list(reader.read_new([path])) == expected
