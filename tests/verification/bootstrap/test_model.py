"""Bootstrap mode is safe in every execution of small models, and in random executions of larger ones."""

from collections.abc import Callable, Mapping

import attrs
import pytest
from msgspec.structs import replace

from replog.operations.bootstrap.decision import Answer, Candidate, Format, Join, Placement, Running, Wait, decide

from .model import Faults, Model, Violation, members_with_label

STEP_COUNT = 600
LARGE = [
    (3, 3, Faults(wipes=3, crashes=6)),
    (3, 5, Faults(wipes=4, crashes=6, removals=2)),
    (1, 3, Faults(wipes=2, crashes=3, removals=1)),
    (5, 5, Faults(wipes=2, crashes=6, removals=1)),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("founders", "hosts", "faults"),
    [
        (2, 2, Faults(wipes=2, crashes=1)),
        (3, 3, Faults(crashes=1)),
        (1, 2, Faults(wipes=1, crashes=1, removals=1)),
        pytest.param(2, 2, Faults(wipes=3, crashes=3, removals=1), marks=pytest.mark.long),
        pytest.param(3, 3, Faults(wipes=1), marks=pytest.mark.long),
    ],
)
def test_every_execution_is_safe(founders: int, hosts: int, faults: Faults) -> None:
    assert Model(founders, hosts, faults).explore() > 100


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(15), pytest.param(range(15, 200), marks=pytest.mark.long)], ids=["few", "many"]
)
@pytest.mark.parametrize(("founders", "hosts", "faults"), LARGE)
def test_random_executions_are_safe_and_complete_if_a_quorum_survives(
    founders: int, hosts: int, faults: Faults, seeds: range
) -> None:
    model = Model(founders, hosts, faults)
    ends = {seed: model.walk(seed, STEP_COUNT) for seed in seeds}
    assert not [seed for seed, world in ends.items() if model.has_quorum(world) and not model.is_complete(world)]
    assert any(map(model.is_complete, ends.values()))


Decision = Wait | Format | Join


def founds_in_one_phase(placement: Placement, own: Candidate, answers: Mapping[str, Answer], **rest: bool) -> Decision:
    step = decide(placement, own, answers, **rest)
    if isinstance(step, Wait) and step.proposal:
        return Format(members_with_label(placement.label, step.proposal)[0].node, step.proposal)
    return step


def takes_its_former_id(placement: Placement, own: Candidate, answers: Mapping[str, Answer], **rest: bool) -> Decision:
    for answer in answers.values():
        if isinstance(answer, Running) and (former := members_with_label(placement.label, answer.membership)):
            return Format(former[0].node, answer.membership)
    return decide(placement, own, answers, **rest)


def ignores_survivors(placement: Placement, own: Candidate, answers: Mapping[str, Answer], **rest: bool) -> Decision:
    return decide(placement, replace(own, has_seen_cluster=False), answers, **rest)


def ignores_removals(placement: Placement, own: Candidate, answers: Mapping[str, Answer], **rest: bool) -> Decision:
    forgetful = {at: attrs.evolve(one, retired=()) if isinstance(one, Running) else one for at, one in answers.items()}
    return decide(placement, own, forgetful, **rest)


@pytest.mark.parametrize(
    ("mistake", "founders", "faults", "violation"),
    [
        (founds_in_one_phase, 2, Faults(wipes=1), "second cluster"),
        (takes_its_former_id, 2, Faults(wipes=1), "same node id"),
        (ignores_survivors, 1, Faults(wipes=1), "second cluster"),
        (ignores_removals, 1, Faults(wipes=1, removals=1), "removed label"),
    ],
)
def test_the_model_finds_each_omitted_rule(
    mistake: Callable[..., Decision], founders: int, faults: Faults, violation: str
) -> None:
    with pytest.raises(Violation, match=violation):
        Model(founders, 2, faults, mistake).explore()
