"""Treats classes and objects alike as the *owners* of a state machine's attributes."""

from typing import Any


def class_of(owner: object) -> type:
    """Return the owner itself if it is a class, and otherwise its class."""
    return owner if isinstance(owner, type) else type(owner)


def builtin_base(owner: object) -> Any:
    """Return ``type`` or ``object``, whose methods change an attribute even if the owner refuses assignments."""
    return type if isinstance(owner, type) else object


def unwrapped(member: Any) -> Any:
    """Return the container that a service's ``ClassData`` stands for, or any other member of a class unchanged."""
    return member._replog_value if hasattr(type(member), "_replog_value") else member
