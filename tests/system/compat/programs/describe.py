"""Print the interface of whichever replog is on ``PYTHONPATH`` as one JSON object.

    describe.py api MODULE...     public names, class members, signatures and settings
    describe.py cli PROGRAM       commands, flags and environment variables of ``python -m PROGRAM``
    describe.py shop-routes       HTTP routes of the shop

Each key names one item of the interface. ``tests/system/compat/interface.py`` compares two such objects.
This program also runs against the previous release, so it uses nothing that this release lacks.
"""

from __future__ import annotations

import annotationlib
import ast
import enum
import importlib
import inspect
import json
import os
import runpy
import sys
import textwrap
from collections.abc import Iterator
from types import ModuleType
from typing import Any, Literal, get_args, get_origin

PACKAGES = ("replog", "shop_sm")
PROTOCOL_METHODS = {
    "__aenter__", "__aexit__", "__aiter__", "__anext__", "__call__", "__contains__", "__enter__", "__exit__",
    "__getitem__", "__iter__", "__len__", "__next__",
}  # fmt: skip

Items = Iterator[tuple[str, dict[str, Any]]]


def is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).partition(".")[0] in PACKAGES


def public_names(module: ModuleType) -> set[str]:
    """Return ``__all__``, or else what the module defines or re-exports with ``import x as x``."""
    if hasattr(module, "__all__"):
        return set(module.__all__)
    names = set()
    for node in ast.parse(inspect.getsource(module)).body:
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                names.add(name)
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                names.add(name)
            case ast.Assign(targets=[ast.Tuple(elts=elements)]):
                names.update(element.id for element in elements if isinstance(element, ast.Name))
            case ast.ImportFrom(names=aliases):
                names.update(alias.name for alias in aliases if alias.asname == alias.name)
    return {name for name in names if not name.startswith("_")} - {"TYPE_CHECKING"}


def parameters(function: Any) -> list[dict[str, Any]] | None:
    try:
        signature = inspect.signature(function)
    except TypeError, ValueError:  # Implemented in C, like the constructor of a plain exception.
        return None
    return [
        {
            "name": parameter.name,
            "kind": parameter.kind.name,
            "required": parameter.default is parameter.empty and not parameter.kind.name.startswith("VAR_"),
        }
        for parameter in signature.parameters.values()
    ]


def describe_function(function: Any) -> dict[str, Any]:
    return {"parameters": parameters(function), "is_async": inspect.iscoroutinefunction(function)}


def instance_attributes(cls: type) -> set[str]:
    """Return the annotated attributes of ``cls`` and those that its methods assign to ``self``."""
    names = set(annotationlib.get_annotations(cls, format=annotationlib.Format.STRING))
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(cls)))
    except OSError:  # A class made by a call has no source.
        return names
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                names.add(name)
    return names


def describe_class(path: str, cls: type) -> Items:
    description: dict[str, Any] = {"parameters": None if issubclass(cls, enum.Enum) else parameters(cls)}
    if issubclass(cls, BaseException):
        description["bases"] = [base.__name__ for base in cls.__mro__]
    if issubclass(cls, tuple):
        description["value"] = list(getattr(cls, "_fields", ()))  # Callers unpack it, so it cannot grow.
    yield path, description
    members = set()
    for base in filter(is_ours, cls.__mro__):
        members |= vars(base).keys() | instance_attributes(base)
    for name in members:
        if name.startswith("_") and name not in PROTOCOL_METHODS:
            continue
        member = getattr(cls, name, None)
        if isinstance(member, enum.Enum):
            yield f"{path}.{name}", {"value": member.value} if isinstance(member, int | str) else {}
        elif inspect.isroutine(member) and is_ours(member):  # Not the placeholder that ``typing.overload`` leaves.
            yield f"{path}.{name}", describe_function(member)
        elif name == "exit_code" and isinstance(member, int):
            yield f"{path}.{name}", {"value": member}
        else:
            yield f"{path}.{name}", {}


def describe_value(path: str, value: object) -> Items:
    if inspect.isclass(value) and is_ours(value):
        yield from describe_class(path, value)
    elif inspect.isfunction(value):
        yield path, describe_function(value)
    else:
        yield path, {}


def describe_api(targets: list[str]) -> Items:
    """Describe each target, which is ``module`` or ``module:name,name``. Skip what does not exist."""
    for target in targets:
        module_name, _, listed = target.partition(":")
        try:
            module = importlib.import_module(module_name)
        except ModuleNotFoundError as error:
            if not f"{module_name}.".startswith(f"{error.name}."):
                raise
            continue
        yield f"module {module_name}", {}
        for name in listed.split(",") if listed else public_names(module):
            if hasattr(module, name):
                yield from describe_value(f"name {module_name}.{name}", getattr(module, name))
    from replog.config import environment_variables

    for variable, key in environment_variables().items():
        yield f"setting {key}", {}
        yield f"variable {variable}", {}


def describe_command(words: str, app: Any) -> Items:
    description: dict[str, Any] = {}
    if app.default_command is not None:
        arguments = [argument for argument in app.assemble_argument_collection() if argument.parse]
        leaves = [argument for argument in arguments if not argument.children]
        description["required"] = [list(argument.names) for argument in leaves if argument.required]
        for argument in leaves:
            details: dict[str, Any] = {}
            if get_origin(argument.hint) is Literal:
                details["choices"] = list(get_args(argument.hint))
            for name in argument.names:
                if name.startswith("-"):
                    yield f"flag {words} {name}", {**details, "takes_value": not argument.is_flag()}
            if argument.index is not None:
                yield f"argument {words} #{argument.index + 1}", details
            for variable in argument.parameter.env_var or ():
                yield f"variable {variable} of {words}", {}
    yield f"command {words}", description
    for word in app:
        if word.startswith("-"):
            yield f"flag {words} {word}", {}
        else:
            yield from describe_command(f"{words} {word}", app[word])


def print_cli(program: str) -> None:
    """Start the program as a user does, and describe its command tree when it is about to parse arguments."""
    import cyclopts

    def describe_and_exit(app: cyclopts.App, *_arguments: object, **_options: object) -> None:
        print(json.dumps(dict(describe_command(program, app))), flush=True)
        os._exit(0)

    cyclopts.App.__call__ = describe_and_exit
    sys.argv = [program, "--help"]
    runpy.run_module(program, run_name="__main__")


def describe_shop_routes() -> Items:
    from unittest.mock import Mock

    from shop_sm.web.app import routes

    for route in routes(Mock(), Mock(), is_https=False):
        for method in route.methods:
            yield f"route shop {method} {route.path}", {}


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["api", *targets]:
            print(json.dumps(dict(describe_api(targets))))
        case ["cli", program]:
            print_cli(program)
        case ["shop-routes"]:
            print(json.dumps(dict(describe_shop_routes())))
        case _:
            sys.exit(__doc__)
