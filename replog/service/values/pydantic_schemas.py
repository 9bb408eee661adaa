"""Builds a validator that checks the fields of an instance again, from a changed copy of pydantic's core schema.

The instance's raw input and its validation context are gone by then, so a validator that fails for lack of either is
skipped. All other validators and constraints still apply.

These validators are skipped for a copy:

- A ``before``, ``wrap`` or ``plain`` validator that raises ``TypeError`` or ``AttributeError``, or that misses a key of
  its input.
- A validator or ``model_post_init`` that raises because it reads the context, which is ``None`` for a copy. That
  includes the validator methods of a standard dataclass.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from importlib import import_module
from typing import Any, Final, NoReturn, cast

from replog.service.context import raise_if_interrupted

type Schema = dict[str, Any]
Validate = Callable[..., Any]

_WRONG_TYPE: Final = (TypeError, AttributeError)
SKIPPABLE: Final = (*_WRONG_TYPE, LookupError)
"""What a validator may raise for lack of its raw input."""
_FUNCTIONS: Final = ("function-before", "function-plain", "function-wrap", "function-after")
_NOT_SCHEMAS: Final = ("serialization", "metadata", "default", "expected", "custom_error_context")
_skips: Final[ContextVar[set[str]]] = ContextVar("replog.skips")


def validator_of_copies(adapter: Any, *, takes_aliases: bool) -> Validate:
    """Return a function that validates fields by name as ``adapter`` does, but skips what cannot run on a copy."""
    schema = _copy(dict(adapter.core_schema), lambda one: _with_skipping(_with_names(one, takes_aliases)))
    return cast(Validate, import_module("pydantic_core").SchemaValidator(schema).validate_python)


@contextmanager
def recording_skips() -> Iterator[set[str]]:
    """Collect what the skipped validators have lacked, "input" or "context". A validator of copies needs this block."""
    token = _skips.set(set())
    try:
        yield _skips.get()
    finally:
        _skips.reset(token)


def _copy(item: Any, change: Callable[[Schema], Schema]) -> Any:
    """Copy a part of a core schema, and pass each schema in it through ``change``, the innermost first."""
    if type(item) in (list, tuple):
        return type(item)(_copy(one, change) for one in item)
    if type(item) is not dict:
        return item
    if not isinstance(item.get("type"), str):  # fields by name, or the members of a union by tag
        return {key: _copy(value, change) for key, value in item.items()}
    return change({key: value if key in _NOT_SCHEMAS else _copy(value, change) for key, value in item.items()})


def _with_names(schema: Schema, takes_aliases: bool) -> Schema:
    """Make each field's name its last alias, or its only key."""
    if schema["type"] in ("model-fields", "typed-dict", "dataclass-args"):
        fields = schema["fields"]
        for name, field in fields.items() if isinstance(fields, dict) else ((one["name"], one) for one in fields):
            if (alias := field.pop("validation_alias", None)) and takes_aliases:
                field["validation_alias"] = [*_paths_of(alias), [name]]
    return schema


def _paths_of(alias: Any) -> list[Any]:
    """Return a ``validation_alias``, which is one key, one path or several paths, as a list of paths."""
    match alias:
        case str():
            return [[alias]]
        case [list(), *_]:
            return list(alias)
    return [alias]


def _with_skipping(schema: Schema) -> Schema:
    if schema["type"] in _FUNCTIONS:
        schema["function"]["function"] = partial(_run_or_skip, schema["type"], schema["function"]["function"])
    return _with_stand_in(schema)


def _with_stand_in(schema: Schema) -> Schema:
    """Let pydantic fill a plain class. For its own classes, it would ignore the copy and reuse their validators."""
    if schema["type"] not in ("model", "dataclass"):
        return schema
    cls = schema["cls"]
    post_init = schema.get("post_init")
    is_model = schema["type"] == "model"

    class StandIn:
        __slots__ = ("__dict__", "_post_init_arguments")

        def __post_init__(self, *arguments: Any) -> None:
            self._post_init_arguments = arguments

    def build(value: Any, handler: Validate) -> Any:
        if isinstance(value, cls):  # a nested record has its own check
            return value
        filled = handler(value)
        record = object.__new__(cls)
        for name, item in vars(filled).items():
            object.__setattr__(record, name, item)
        if post_init and is_model:
            try:
                record.model_post_init(None)
            except Exception as error:
                raise_if_interrupted(error)
                if not _uses_context(record.model_post_init):
                    raise
                _skips.get().add("context")
        elif post_init:
            record.__post_init__(*filled._post_init_arguments)
        return record

    inner = {**schema, "cls": StandIn, "strict": False}
    for key in ("ref", "generic_origin", *(("custom_init", "post_init") if is_model else ())):
        inner.pop(key, None)
    core_schema = import_module("pydantic_core").core_schema
    return dict(core_schema.no_info_wrap_validator_function(build, inner, ref=schema.get("ref")))


def _uses_context(post_init: Validate) -> bool:
    """Return whether a ``model_post_init`` that has failed without a context looks into one, or passes with one."""
    uses: list[object] = []

    class Context:
        def __getattr__(self, name: object) -> NoReturn:
            uses.append(name)
            raise LookupError(name)

        __getitem__ = __getattr__

    try:
        post_init(Context())
    except Exception:
        return bool(uses)
    return True


class _WatchedInfo:
    """Stands for pydantic's ``ValidationInfo``, and records whether the validator has read the context."""

    def __init__(self, info: Any) -> None:
        self._info = info
        self.is_context_read = False

    def __getattr__(self, name: str) -> Any:
        self.is_context_read |= name == "context"
        return getattr(self._info, name)


class _NotInInput(KeyError):
    """A validator expects a key of the raw input."""


class _WatchedInput(dict[Any, Any]):
    """A validator's input, whose missing keys can be told from those of any other dict."""

    def __missing__(self, key: Any) -> NoReturn:
        raise _NotInInput(key)

    def pop(self, key: Any, /, *default: Any) -> Any:
        return super().pop(key, *default) if default or key in self else self.__missing__(key)


def _run_or_skip(kind: str, function: Validate, value: Any, *further: Any) -> Any:
    """Run a validator. Pass the value on if it fails while it parses, or after it has read the context.

    A ``wrap`` validator parses only until it calls its handler. What follows that call is a check.
    """
    is_wrap = kind == "function-wrap"
    is_parsing = kind != "function-after"
    handled = value
    infos = [_WatchedInfo(info) for info in further[is_wrap:]]

    def handle(parsed: Any, *location: Any, **options: Any) -> Any:
        nonlocal is_parsing, handled
        is_parsing = False
        handled = parsed
        return further[0](parsed, *location, **options)

    given = _WatchedInput(value) if is_parsing and type(value) is dict else value
    try:
        return function(given, handle, *infos) if is_wrap else function(given, *infos)
    except Exception as error:
        raise_if_interrupted(error)
        if any(info.is_context_read for info in infos):
            _skips.get().add("context")
        elif is_parsing and isinstance(error, (*_WRONG_TYPE, _NotInInput)):
            _skips.get().add("input")
        else:
            raise
    return further[0](handled) if is_wrap else value
