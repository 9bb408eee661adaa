"""Compare two descriptions of an interface, as ``programs/describe.py`` prints them."""

from collections.abc import Iterator, Mapping
from typing import Any

Interface = Mapping[str, Mapping[str, Any]]
"""Maps the name of each item (a function, a flag, a JSON key) to the properties that callers depend on."""

_POSITIONAL = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")
_KEYWORD = ("POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY")


def breaking_changes(old: Interface, new: Interface) -> list[str]:
    """Return one line for each change that breaks a program written against ``old``. Additions break nothing."""
    changes = []
    for item, properties in sorted(old.items()):
        if item not in new:
            changes.append(f"{item}: removed")
        else:
            changes += [f"{item}: {change}" for change in _item_changes(properties, new[item])]
    return changes


def json_keys(label: str, value: object, path: str = "") -> dict[str, dict[str, Any]]:
    """Describe every key of a JSON value, with the types that it holds. All elements of a list share one path."""
    found: dict[str, dict[str, Any]] = {}
    if path:
        found[f"json {label} {path}"] = {"types": [] if value is None else [_json_type(value)]}
    if isinstance(value, dict):
        children = [(f"{path}.{key}", child) for key, child in value.items()]
    else:
        children = [(f"{path}[]", child) for child in value] if isinstance(value, list) else []
    for child_path, child in children:
        for item, properties in json_keys(label, child, child_path).items():
            types = {*found.get(item, {}).get("types", ()), *properties["types"]}
            found[item] = {"types": sorted(types)}
    return found


def _json_type(value: object) -> str:
    return "number" if type(value) in (int, float) else type(value).__name__


def _item_changes(old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[str]:
    for name in ("value", "is_async", "takes_value"):
        if name in old and old[name] != new.get(name):
            yield f"{name} changed from {old[name]!r} to {new.get(name)!r}"
    for base in old.get("bases", ()):
        if base not in new.get("bases", ()):
            yield f"no longer a subclass of {base}"
    for choice in old.get("choices", ()):
        if choice not in new.get("choices", [choice]):
            yield f"no longer accepts {choice!r}"
    if old.get("types") and new.get("types") and not set(old["types"]) & set(new["types"]):
        yield f"type changed from {old['types']} to {new['types']}"
    required_before = {name for names in old.get("required", ()) for name in names}
    for names in new.get("required", ()):
        if not required_before & set(names):
            yield f"{names[0]} is now required"
    if old.get("parameters") is not None and new.get("parameters") is not None:
        yield from _signature_changes(old["parameters"], new["parameters"])


def _signature_changes(old: list[dict[str, Any]], new: list[dict[str, Any]]) -> Iterator[str]:
    new_kinds = {parameter["kind"] for parameter in new}
    by_position = [parameter for parameter in new if parameter["kind"] in _POSITIONAL]
    by_keyword = {parameter["name"]: parameter for parameter in new if parameter["kind"] in _KEYWORD}
    always_passed = set()
    for index, parameter in enumerate(old):
        name, kind = parameter["name"], parameter["kind"]
        successor = by_keyword.get(name)
        if kind.startswith("VAR_"):
            if kind not in new_kinds:
                yield f"no longer accepts *{name}"
        elif kind in _KEYWORD and successor is None and "VAR_KEYWORD" not in new_kinds:
            yield f"parameter {name} was removed or renamed"
        elif kind in _POSITIONAL and index < len(by_position):
            if successor is not None and successor is not by_position[index]:
                yield f"parameter {name} moved from position {index + 1}"
            else:
                successor = by_position[index]
        elif kind in _POSITIONAL and "VAR_POSITIONAL" not in new_kinds:
            yield f"parameter {name} can no longer be passed by position"
        if parameter["required"] and successor is not None:
            always_passed.add(successor["name"])
    for parameter in new:
        if parameter["required"] and parameter["name"] not in always_passed:
            yield f"parameter {parameter['name']} is now required"
