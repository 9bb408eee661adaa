"""The queue of read answers that wait for their slot to be committed."""

from replog.node.clients.reads import _UncommittedAnswers, _UncommittedQueue
from replog.wire.client_messages import QueryAnswers


def test_an_answer_frees_its_share_of_the_limit_however_it_leaves_the_queue():
    """A node stops answering reads at the limit, so a share that is never freed would stop it permanently."""
    queue = _UncommittedQueue()
    committed, overdue, dropped = (
        _UncommittedAnswers(None, QueryAnswers(1, slot, [b"a"], []), size_bytes, overdue_at_s)
        for slot, size_bytes, overdue_at_s in [(1, 10, 9.0), (2, 200, 1.0), (3, 3000, 9.0)]
    )
    for answers in (dropped, overdue, committed):
        queue.add(answers)
    queue.send_committed(1, lambda *_: None)
    assert queue.weight_bytes == overdue.weight_bytes + dropped.weight_bytes
    assert (queue.take_overdue(1.0), queue.weight_bytes) == ([overdue], dropped.weight_bytes)
    assert (list(queue.take_all()), queue.weight_bytes) == ([dropped], 0)
