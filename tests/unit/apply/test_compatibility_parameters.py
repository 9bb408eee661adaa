"""The parameters on which members must agree, and the message for a mismatch."""

import types

import attrs
import pytest

from replog.apply import metadata
from replog.apply.applier import Applier
from replog.apply.deploys import compatibility_parameters as machine_terms_module
from replog.apply.deploys.compatibility_parameters import compatibility_parameters, difference, python_tag
from replog.apply.deploys.versions import BASE_CLUSTER_VERSION
from replog.apply.sessions.session_table import SessionOptions
from replog.errors import StorageError
from replog.paxos.ballot import Slot
from replog.paxos.values import NO_OP
from replog.storage.state.memory_store import MemoryStateStore
from tests.unit.node.machines import Ledger


def test_members_with_the_same_options_agree() -> None:
    """Equal options produce no difference message."""
    assert difference(compatibility_parameters(SessionOptions()), compatibility_parameters(SessionOptions())) == ""


@pytest.mark.parametrize("name", attrs.fields_dict(SessionOptions))
def test_a_mismatch_in_any_session_option_is_reported(name: str) -> None:
    """Each replica applies the session options by itself, so a mismatch in any of them is reported."""
    usual = SessionOptions()
    value = getattr(usual, name)
    other = attrs.evolve(usual, **{name: value + 1})
    told = difference(compatibility_parameters(usual), compatibility_parameters(other))
    assert told == f"[sessions] {name}: {value} here, {value + 1} there"


def test_a_parameter_known_to_only_one_side_is_a_mismatch() -> None:
    """A newer release may add a parameter. The difference is reported whichever side has it."""
    assert difference((("a", "1"),), (("a", "1"), ("b", "2"))) == "b: unknown here, 2 there"
    assert difference((("a", "1"), ("b", "2")), (("a", "1"),)) == "b: 2 here, unknown there"


def test_a_state_with_a_newer_cluster_version_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Older code must refuse a state with a newer cluster version, or it would diverge from the other replicas."""
    store = MemoryStateStore()
    applier = Applier(Ledger(), store)
    applier.apply(Slot(1), NO_OP)
    assert applier.begin_flush()
    applier.flush()
    applier.end_flush()
    assert Applier(Ledger(), store).applied_through == 1
    monkeypatch.setattr(metadata, "NEWEST_CLUSTER_VERSION", BASE_CLUSTER_VERSION - 1)
    with pytest.raises(StorageError, match=f"is {BASE_CLUSTER_VERSION}, .* up to {BASE_CLUSTER_VERSION - 1}"):
        Applier(Ledger(), store)


def python(minor: int, micro: str, compiler: str) -> dict[str, object]:
    """Return stand-ins for the ``sys`` and ``platform`` modules of this Python build."""
    return {
        "sys": types.SimpleNamespace(
            implementation=types.SimpleNamespace(cache_tag=f"cpython-3{minor}", name="cpython"),
        ),
        "platform": types.SimpleNamespace(
            python_version=lambda: f"3.{minor}.{micro}", machine=lambda: "x86_64", python_compiler=lambda: compiler
        ),
    }


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        (python(15, "0", "GCC 12"), python(16, "0", "GCC 12"), False),
        (python(15, "0", "GCC 12"), python(15, "0", "GCC 12"), True),
        (python(15, "0", "GCC 12"), python(15, "1", "GCC 12"), False),
        (python(15, "0", "GCC 12"), python(15, "0", "Clang 18"), False),
    ],
)
def test_python_compatibility_depends_on_minor_version_and_build(
    one: dict[str, object], other: dict[str, object], is_same: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The build decides the recursion depth."""
    tags: list[str] = []
    for says in (one, other):
        for name, module in says.items():
            monkeypatch.setattr(machine_terms_module, name, module)
        tags.append(python_tag())
    assert (tags[0] == tags[1]) is is_same
