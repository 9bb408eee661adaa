"""The verdicts of the election timeout."""

import pytest

from replog.paxos.leader.election_timeout import ElectionTimeout, Verdict
from replog.paxos.options import PaxosOptions


@pytest.mark.parametrize(("is_closed", "verdict"), [(False, Verdict.LIVE), (True, Verdict.EXPIRED)])
def test_the_extra_wait_does_not_excuse_a_leader_whose_connection_has_closed(is_closed, verdict):
    timeout = ElectionTimeout(PaxosOptions())
    timeout.on_answered(10.0)
    if is_closed:
        timeout.suspect(next_round=1)
    for _ in range(3):
        timeout.excuse_silence(2.0)
        timeout.miss_round()
    assert timeout.verdict(3, now_s=10.5) is verdict
