"""Every options class rejects a value of the wrong type, and names the field."""

from typing import Any

import attrs
import pytest

import replog
from replog.paxos.option_validation import with_type_checks

CLASSES = [replog.ClientOptions, *(type(value) for value in (
    replog.ReplicaConfig(data_dir="x", members={"n1": "127.0.0.1:7101"}).paxos,
    replog.ReplicaConfig(data_dir="x", members={"n1": "127.0.0.1:7101"}).sessions,
    replog.ReplicaConfig(data_dir="x", members={"n1": "127.0.0.1:7101"}).log,
    replog.ReplicaConfig(data_dir="x", members={"n1": "127.0.0.1:7101"}).transport,
    replog.ReplicaConfig(data_dir="x", members={"n1": "127.0.0.1:7101"}).node,
))]  # fmt: skip
WRONG = ("1", b"1", [], {}, object(), 1j, type)
"""No option accepts any of these values."""


@pytest.mark.parametrize(
    ("kind", "field"),
    [(kind, field) for kind in CLASSES for field in attrs.fields(kind)],
    ids=lambda value: getattr(value, "name", None) or getattr(value, "__name__", ""),
)
def test_a_value_of_the_wrong_type_raises_a_type_error_naming_the_field(
    kind: type, field: attrs.Attribute[Any]
) -> None:
    """The ``TypeError`` starts with the field's name.

    A bool does not count as a number. ``None`` is rejected unless it is the field's default.
    """
    for value in WRONG:
        with pytest.raises(TypeError, match=f"^{field.name} must be "):
            kind(**{field.name: value})
    if "bool" not in str(field.type):
        with pytest.raises(TypeError, match=f"^{field.name} must be "):
            kind(**{field.name: True})
    if field.default is not None:
        with pytest.raises(TypeError, match=f"^{field.name} must be "):
            kind(**{field.name: None})
    assert getattr(kind(**{field.name: field.default}), field.name) == field.default


@pytest.mark.parametrize("value", [float("inf"), float("nan"), 1e300, 10**12])
@pytest.mark.parametrize("kind", CLASSES[1:], ids=lambda kind: kind.__name__)
def test_a_huge_or_non_finite_duration_is_refused(kind: type, value: float) -> None:
    """Such a duration would crash the node the first time that it waited for it."""
    for field in attrs.fields(kind):
        if field.type == "float":
            with pytest.raises(ValueError, match=f"^{field.name} is above "):
                kind(**{field.name: value})


def test_defining_a_field_whose_type_has_no_validator_fails() -> None:
    """Defining a field whose type has no check fails, so the developer who adds the field must add the check."""
    with pytest.raises(AssertionError, match="name has no kind that is checked: <class 'str'>"):

        @attrs.frozen(field_transformer=with_type_checks)
        class Options:
            name: str = ""
