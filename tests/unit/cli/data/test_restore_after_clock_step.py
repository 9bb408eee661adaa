"""``replog restore`` refuses a time, and warns of a slot, that leaves out a log time in the future."""

from datetime import UTC, datetime, timedelta

import pytest

from replog.operations.backup.segment_file import SegmentWriter
from tests.unit.backup.sample_backups import CLUSTER, ReplicaHistory, save

NOW = datetime.now(UTC)
DAY = timedelta(days=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("days", "target", "slot", "is_warned"),
    [
        ((-2, 365, 366), ["--time", NOW.isoformat()], 3, True),
        ((-2, 365, 366), ["--slot", 3], 3, True),
        ((-2, 365, 366), ["--slot", 2], 2, True),  # the backup's own slot, so no segment is replayed
        ((-4, -2, 2), ["--time", (NOW - 3 * DAY).isoformat()], 3, True),  # only a later segment is still in the future
        ((-2, 365, 366), [], 5, False),
        ((-4, -2, -1), ["--time", (NOW - 3 * DAY).isoformat()], 3, False),
    ],
)
def test_a_restore_warns_if_it_omits_slots_with_a_future_log_time(replog, tmp_path, days, target, slot, is_warned):
    life, archive, backup = ReplicaHistory(tmp_path / "state"), tmp_path / "archive", tmp_path / "first.backup"
    life.open()
    life.slot(life.commands(1, b"a"))
    save(life, backup)
    for sequence, day in enumerate(days, 2):
        life.slot(life.commands(sequence, b"a"), time_ms=int((NOW + day * DAY).timestamp() * 1000))
    life.store.close()
    archive.mkdir()
    previous = None
    for number, value in life.log.items():
        writer = SegmentWriter(archive, CLUSTER.hex(), previous)
        writer.add(number, value)
        previous = writer.finish({})
    words = ["--archive", archive, "--state-machine", "tests.unit.node.machines:Ledger", "--json", *target]
    done = replog("restore", backup, tmp_path / "restored", *words)
    if is_warned and "--time" in target:
        assert (done.code, "in the future" in done.err, f"--slot {slot}" in done.err) == (4, True, True)
        done = replog("restore", backup, tmp_path / "restored", *words, "--slot", slot)
    assert (done.code, done.fields["slot"], len(done.fields["warnings"])) == (0, slot, is_warned)
    assert ("in the future" in done.err) == is_warned
