"""P9: which of two processes with one disk is the member, for every input of the two decisions."""

from itertools import product

from replog.node.disk_guards.copy_decision import AddressFinding, Admission, Occupant, admission_of, finding_of

PROCESSES = (b"one", b"two", b"three")
"""The decisions only compare ids, so three ids stand for all."""
OCCUPANTS = (None, *(Occupant(*fields) for fields in product(PROCESSES, (False, True))))
CALLS = list(product(PROCESSES, OCCUPANTS, (None, *PROCESSES), (None, Admission.ACCEPT, Admission.REFUSE_COPY)))
QUESTIONS = list(product(PROCESSES[1:], OCCUPANTS, OCCUPANTS))


def test_if_a_process_answers_at_the_address_exactly_that_one_is_accepted():
    for caller, occupant, connected, earlier in CALLS:
        if occupant is not None:
            is_accepted = admission_of(caller, occupant, connected, earlier) is Admission.ACCEPT
            assert is_accepted == (caller == occupant.process), (caller, occupant, connected, earlier)


def test_if_nobody_answers_only_a_rival_connection_or_a_known_copy_keeps_the_caller_out():
    for caller, occupant, connected, earlier in CALLS:
        if occupant is None:
            has_rival = connected is not None and connected != caller
            is_accepted = admission_of(caller, occupant, connected, earlier) is Admission.ACCEPT
            assert is_accepted == (not has_rival and earlier != Admission.REFUSE_COPY), (caller, connected, earlier)


def test_a_caller_is_remembered_as_a_copy_only_if_it_cannot_be_the_member():
    remembered = {call for call in CALLS if admission_of(*call) is Admission.REFUSE_COPY}
    beside_a_voter = {call for call in CALLS if call[1] in [Occupant(other) for other in set(PROCESSES) - {call[0]}]}
    once_accepted = {call for call in CALLS if call[3] is Admission.ACCEPT}
    assert remembered == beside_a_voter - once_accepted


def test_a_node_stops_asking_only_when_it_has_met_itself():
    for own, occupant, previous in QUESTIONS:
        is_itself = occupant in (Occupant(own), Occupant(own, is_abstaining=True))
        assert (finding_of(own, occupant, previous) is AddressFinding.ITSELF) == is_itself, (own, occupant, previous)


def test_only_two_answers_of_the_same_trusting_process_make_a_node_a_copy():
    for own, occupant, previous in QUESTIONS:
        rivals = [Occupant(other) for other in PROCESSES if other != own]
        finding = finding_of(own, occupant, previous)
        assert (finding in (AddressFinding.ANOTHER, AddressFinding.ORIGINAL)) == (occupant in rivals), (
            own,
            occupant,
            previous,
        )
        assert (finding is AddressFinding.ORIGINAL) == (occupant in rivals and previous == occupant), (
            own,
            occupant,
            previous,
        )
