"""A load generator's result tells failed operations from those that it had not sent yet."""

import json

from bench.load.plan import LoadPlan
from bench.load.reply_log import ReplyLog


def test_operations_that_are_unsent_at_the_end_are_errors_with_a_count_of_their_own(capsys):
    log = ReplyLog(LoadPlan(outstanding=1, connections=1, warmup_s=0.0, seconds=1.0))
    log.count_backlog(lambda: 5)
    log.open(0.0)
    log.failed()
    log.close(1.0)
    result = json.loads(capsys.readouterr().out.splitlines()[-1])
    assert (result["errors"], result["unsent"]) == (6, 5)
