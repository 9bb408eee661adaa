"""Writes the steps of a search as the body of a sandbox test."""

import enum
import keyword
import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from functools import partial
from inspect import BoundArguments, Parameter
from typing import Any, Final, assert_never

from replog.service.calls.methods import KeyedRequest, Method, decode_request
from replog.service.values.record_codecs import Record

from .made_values import Borrowed, Origin, records_in
from .service_workload import SIMULATION_START
from .steps import ENDS_OF_RUN, Call, Pause, Restart, Setup, Step, StepSandbox, Upgrade, borrowed_origins, sources_of

_RUNS: Final = 3
"""A made value that is the same in this many runs is written as a constant."""


def program_of(setup: Setup, steps: Sequence[Step], chain_max: int) -> list[str]:
    """Return the lines of a program that runs the steps. It passes on each id that differs from run to run."""
    varying = _varying_origins(setup, steps, chain_max)
    sandbox = StepSandbox(setup, chain_max)
    writer = StepWriter(setup, sandbox)
    version = "" if setup.version is None else f", version={setup.version}"
    lines = [f"sandbox = Sandbox({writer.build_name(0)}(), now={_literal(setup.start, {}, ())}{version})"]
    sources = sources_of(steps)
    for step in steps:
        variables = {origin.table: _variable(origin) for origin in sorted(varying) if origin.step == step.number}
        source = writer.source(step, varying)
        if "" in variables:
            source = f"{variables.pop('')} = {source}"
        reads = {rows: f"sandbox.rows({writer.active_name()}.{table})" for table, rows in variables.items()}
        with suppress(*ENDS_OF_RUN):
            refusal, _ = sandbox.run(step, keeps_values=step.number in sources)
            if refusal is not None:
                source = f"with suppress({type(refusal).__name__}): {source}"
        lines += [f"{rows} = {read}" for rows, read in reads.items()]
        lines.append(source)
        lines += [
            f"{rows} = [row for row in {read}.items() if row not in {rows}.items()]" for rows, read in reads.items()
        ]
    return lines


def _varying_origins(setup: Setup, steps: Sequence[Step], chain_max: int) -> set[Origin]:
    """Return the origins of the borrowed values that differ between runs of the steps."""
    runs = []
    for _ in range(_RUNS):
        sandbox = StepSandbox(setup, chain_max)
        with suppress(*ENDS_OF_RUN):
            sandbox.run_all(steps)
        runs.append(sandbox.made)
    used = borrowed_origins(steps)
    return {origin for origin in used if any(made.get(origin) != runs[0].get(origin) for made in runs)}


def _variable(origin: Origin) -> str:
    """Return the name of the result, or of the list of rows, that holds a value."""
    return f"{origin.table.rpartition('.')[2] or 'result'}_{origin.step}"


class StepWriter:
    """Writes the step that ``sandbox`` will run next."""

    def __init__(self, setup: Setup, sandbox: StepSandbox) -> None:
        self._classes = [type(build()) for build in setup.builds]
        self._sandbox = sandbox

    def build_name(self, build: int) -> str:
        return self._name(self._classes[build])

    def active_name(self) -> str:
        return self._name(self._sandbox.active_class)

    def _name(self, cls: type) -> str:
        """Return the name of a class, with its module if the first build has the same name."""
        first = self._classes[0]
        is_ambiguous = cls is not first and cls.__name__ == first.__name__
        return f"{cls.__module__}.{cls.__name__}" if is_ambiguous else cls.__name__

    def source(self, step: Step, varying: set[Origin]) -> str:
        """Return the statement for a step. It takes the values of the ``varying`` origins from variables."""
        match step:
            case Call():
                return self._call_source(step.with_values(self._sandbox.made), varying)
            case Pause():
                return f"sandbox.advance({_duration(step.duration)})"
            case Restart():
                arguments = []
                if step.build != self._sandbox.build:
                    arguments.append(f"{self.build_name(step.build)}()")
                if step.downtime:
                    arguments.append(f"downtime={_duration(step.downtime)}")
                return f"sandbox.restart({', '.join(arguments)})"
            case Upgrade():
                return "sandbox.upgrade()" if step.steps is None else f"sandbox.upgrade(steps={step.steps})"
            case _:
                assert_never(step)

    def _call_source(self, call: Call, varying: set[Origin]) -> str:
        method = self._sandbox.method_of(call)
        if method is None or (given := _typed_arguments(method, call)) is None:
            return f"sandbox.{'query' if call.is_query else 'submit'}({call.payload!r})"
        path, dot, _ = method.name.rpartition(".")
        target = f"{self.active_name()}.{path}{dot}{method.function.__name__}"
        borrowed = [one for one in call.borrowed if one.origin in varying]
        return f"sandbox.call({', '.join([target, *_arguments(method, given, borrowed)])})"


def _typed_arguments(method: Method, call: Call) -> dict[str, Any] | None:
    """Return the arguments with which ``Sandbox.call`` makes this call, or None if only its bytes can."""
    request = decode_request(call.payload)
    if isinstance(request, KeyedRequest) or 0 < request.version < method.since:
        return None
    try:
        method.structure(request.arguments)
    except ValueError, TypeError:
        return None
    return request.arguments


def _duration(duration: timedelta) -> str:
    return f"timedelta(seconds={duration.total_seconds()})"


def _class_name(value: object) -> str:
    return type(value).__qualname__.rpartition("<locals>.")[2]


def _is_name(text: str) -> bool:
    return text.isidentifier() and not keyword.iskeyword(text)


def _literal(value: Any, records: Mapping[type, Record], borrowed: Sequence[Borrowed]) -> str:
    """Return an expression for ``value`` that needs only the names of classes. ``repr`` often is not one."""
    for one in borrowed:
        if type(one.value) is type(value) and one.value == value:
            return one.origin.path.format(_variable(one.origin))
    name = _class_name(value)
    inner = partial(_literal, records=records, borrowed=borrowed)
    if record := records.get(type(value)):
        return f"{name}({', '.join(f'{one.alias}={inner(getattr(value, one.attribute))}' for one in record.fields)})"
    match value:
        case enum.Enum():
            return f"{name}.{value.name}" if _is_name(value.name or "") else f"{name}({value.value!r})"
        case date() | time():
            return f"{name}.fromisoformat({value.isoformat()!r})"
        case timedelta():
            return repr(value).removeprefix("datetime.")
        case tzinfo():
            offset = value.utcoffset(SIMULATION_START)
            is_fixed = str(value).startswith("UTC")
            return f"timezone({inner(offset)})" if is_fixed else f"ZoneInfo({str(value)!r})"
        case float() if not math.isfinite(value):
            return f"float('{value}')"
        case dict():
            items = (f"{inner(key)}: {inner(item)}" for key, item in value.items())
            return "{" + ", ".join(items) + "}"
        case list():
            return f"[{', '.join(map(inner, value))}]"
        case tuple():
            comma = "," if len(value) == 1 else ""
            return f"({', '.join(map(inner, value))}{comma})"
        case set() | frozenset():
            return f"{name}([{', '.join(sorted(map(inner, value)))}])"
    return repr(value)


def _arguments(method: Method, given: dict[str, Any], borrowed: Sequence[Borrowed]) -> list[str]:
    """Return the source of a call's arguments, by keyword unless the signature needs positions."""
    literal = partial(_literal, records=records_in(*method.parameters.values()), borrowed=borrowed)
    parameters = method.signature.parameters
    positional: Sequence[Any] = ()
    named = {name: given[name] for name in parameters if name in given}
    if any(parameters[name].kind not in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY) for name in given):
        bound = BoundArguments(method.signature, given)
        bound.apply_defaults()
        positional = bound.args
        named = bound.kwargs
    keywords = [
        f"{name}={literal(value)}" if _is_name(name) else f"**{literal({name: value})}" for name, value in named.items()
    ]
    return [*map(literal, positional), *keywords]
