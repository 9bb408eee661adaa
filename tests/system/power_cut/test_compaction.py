"""Compaction replaces a store's file. Writes that are acknowledged afterwards must survive a power failure.

They go to the new file, so they are lost unless the rename is durable.
"""

from contextlib import closing

import pytest

from replog.paxos.ballot import Slot
from replog.paxos.effects import LogWrite
from replog.storage.log.space import LogLimits
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.system.faults.acknowledged import JOURNALED, LIMITS
from tests.unit.storage.log.test_space import BALLOT, opened, record
from tests.unit.storage.power_cut import PowerCut
from tests.unit.storage.test_compaction import MIB, commit, compact
from tests.unit.storage.test_durable_open import cut

pytestmark = pytest.mark.power_cut


@pytest.mark.slow
@pytest.mark.parametrize("limits", [LIMITS, JOURNALED], ids=["no journal", "journal"])
def test_an_acceptance_after_a_log_compaction_survives_a_power_cut(power_cut: PowerCut, limits: LogLimits) -> None:
    accepted = record(2, 100)
    with opened(power_cut.node, limits) as log:
        log.write([LogWrite(BALLOT, (record(1, 2 * MIB),), Slot(1), None)])
        log.compact(Slot(1), slots_max=1)
        assert log.shrink_file()
        log.write([LogWrite(None, (accepted,), Slot(1), None)])
    cut(power_cut, None)
    with opened(power_cut.node, limits) as log:
        assert log.recover().accepted == (accepted,)


def test_a_flush_after_a_state_compaction_survives_a_power_cut(power_cut: PowerCut) -> None:
    path = power_cut.mount / "state"
    with closing(LmdbStateStore.open(path, map_step_bytes=MIB)) as state:
        commit(state, {b"before": b"1"})
        compact(state)
        commit(state, {b"after": b"2"})
    cut(power_cut, None)
    with closing(LmdbStateStore.open(path, map_step_bytes=MIB)) as state:
        assert dict(state.scan(b"", None)) == {b"after": b"2", b"before": b"1"}
