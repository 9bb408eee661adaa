"""Which commands a session resends. No undelivered command is forgotten."""

from replog.client.core.queues import Pending
from replog.client.core.retry import Resending


def test_a_later_refusal_does_not_skip_commands_held_behind_a_probe() -> None:
    """A refusal of a later command does not skip the commands that are held back behind a probe.

    Resending only from the refused command would leave those before it unanswered until a reconnect (seed 12684).
    """
    resending = Resending()
    resending.held_from = 11
    resending.ask_again(20)
    assert (resending.due_from, resending.held_from) == (11, 11)
    resending.ask_again(4)
    assert (resending.due_from, resending.held_from) == (4, 4)


def test_withdrawing_an_unsent_resend_does_not_invalidate_gap_reports() -> None:
    """Withdrawing an unsent resend does not make gap reports about earlier resends look outdated.

    If the session ignored such a report, it would not resend the missing commands (seed 22408).
    """
    pending, resending = Pending(), Resending()
    pending.next_sequence = 11
    pending.calls = dict.fromkeys(range(4, 11))  # type: ignore[assignment]  # only their numbers are looked at
    resending.ask_again(4)
    assert resending.begin(pending, is_probe=False) == list(range(4, 11))
    pending.calls = dict.fromkeys(range(7, 11))  # type: ignore[assignment]
    resending.ask_again(10)
    assert resending.begin(pending, is_probe=True) == [10]
    resending.withdraw()
    resending.on_gap(7, 4, pending)
    assert resending.due_from == 7


def test_a_gap_report_moves_a_resend_that_is_already_due_back_to_the_first_pending_command() -> None:
    pending, resending = Pending(), Resending()
    pending.next_sequence = 11
    pending.calls = dict.fromkeys(range(4, 11))  # type: ignore[assignment]  # only their numbers are looked at
    resending.ask_again(9)
    resending.on_gap(6, 4, pending)
    assert resending.due_from == 4
