"""Derives the earlier forms of the methods that take or return a migrated row.

A migration with ``down`` converts a row class in both directions. So replog can run such a method for the callers of an
earlier version: ``up`` converts the rows in the arguments, and ``down`` those in the result. The derived form acts as
if the service had declared it with ``until``. The values of a ``KV`` or ``Queue`` are converted likewise.

A ``previous`` class has its own methods, and nothing says that they differ from the new ones only in the row type. So
for that step, replog derives forms only of the methods that the recipes define (``value_form``). They are not among
``Method.forms``, because the timers and the preparation of a release without them must give the same results.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, cast

from replog.apply.deploys.versions import STORED_VALUE_COMPARISONS, UNCONVERTED_JOB_RESULTS, VALUES_FOR_PREVIOUS_CLIENTS
from replog.service.calls.methods import NO_RESULT, Marker, Method, encode_result
from replog.service.class_members import Attachable, Layout, has_migrated_values
from replog.service.context import (
    TRANSIENT_ERRORS,
    current_frame,
    has_cluster_version,
    note_failed_conversion,
    suppress_all_but,
)
from replog.service.tables.table import RowMigration, Table
from replog.service.values.annotations import Replacement
from replog.service.values.record_codecs import LOCAL_ERRORS, Record
from replog.service.values.value_codecs import Choice, Nullable, Shape, Union, parts_of

STORED_NONE: Final = sentinel("STORED_NONE")
"""What ``KV.compare_and_set`` gets for an expected value that ``up`` turns into None."""


class _Conversion(NamedTuple):
    """The migrations of one type.

    Attributes:
        hints: The class, or the type variables, that stand for the type in annotations.
        part: The part in whose methods the type variables have this meaning. None for a class.
        tables: The tables that store the type.
    """

    hints: Sequence[Any]
    shape: Shape
    migrations: Sequence[RowMigration]
    part: Attachable | None
    tables: Sequence[Table[Any, Any]]


def old_shape(migration: RowMigration, is_strict: bool = False) -> Shape:
    """Return the codec of the type that a migration converts from."""
    resolver = migration.resolver
    assert resolver is not None
    return (resolver.strict() if is_strict else resolver).shape(
        migration.old, f"the type before version {migration.to}"
    )


def _old_annotation(migration: RowMigration) -> Any:
    assert migration.resolver is not None
    return migration.resolver.strict().for_pydantic(migration.old)


class _Migrated(Shape):
    """The codec for values that have the newest type in the code, and an earlier type in a request or reply."""

    def __init__(self, conversion: _Conversion, is_strict: bool) -> None:
        self._new = conversion.shape
        self._migrations = conversion.migrations
        self._old = old_shape(self._migrations[0], is_strict)
        self.name = self._old.name
        self.classes = self._new.classes
        self.parts = (self._old,)

    def unstructure(self, value: Any) -> Any:
        self._new.unstructure(value)  # ``down`` must get only what it expects
        try:
            for migration in reversed(self._migrations):
                assert migration.down is not None  # ``Layout`` has checked it
                value = migration.down(value)
            return self._old.unstructure(value)
        except Exception as error:
            note_failed_conversion(migration.to, "down= of an argument or result", error)
            raise

    def structure(self, plain: Any) -> Any:
        value = self._old.structure(plain)
        for migration in self._migrations:
            try:
                value = migration.up(value)
            except Exception as error:
                note_failed_conversion(migration.to, "up= of an argument", error)
                raise
        return value


class _Expected(Nullable):
    """The converting codec for ``expected`` of ``KV.compare_and_set``. It never turns a value into a missing key."""

    def __init__(self, converting: Shape, is_overridden: bool) -> None:
        super().__init__(converting)
        self._is_overridden = is_overridden

    def unstructure(self, value: Any) -> Any:
        return self.parts[0].unstructure(None) if value is STORED_NONE else super().unstructure(value)

    def structure(self, plain: Any) -> Any:
        value = super().structure(plain)
        if value is not None or plain is None or not has_cluster_version(STORED_VALUE_COMPARISONS):
            return value
        if self._is_overridden:
            raise TypeError("up= turns the expected value into None, which means a missing key; use put with expect=")
        return STORED_NONE


def kv_method_name(method: Method) -> str:
    """Return the name that a method has within a ``KV``, or "" for any other method."""
    return method.name.rpartition(".")[2] if isinstance(method.part, Attachable) and method.part._replog_is_kv else ""


def converted_none(convert: Callable[[None], Any]) -> Any:
    """Return what a converting codec makes of a stored None. It stays None if the type or the migration refuses it."""
    with suppress_all_but(*LOCAL_ERRORS):
        return convert(None)
    return None


class UnconvertedResult(NamedTuple):
    """A worker's result for which ``up`` has raised. ``plain`` has the type of the service version ``version``."""

    plain: Any
    version: int


class ConvertedMethod(Method):
    """A derived form of a method, which serves the callers of the versions below ``until``.

    ``parameters`` and ``result`` have the old types, which those callers send and expect.

    Attributes:
        converting: The method that runs. Its codecs apply ``up`` to the arguments and ``down`` to the result.
        argument_tables: The tables whose rows, or values, the arguments hold.
        uses_changed_type: Whether the method uses a type that version ``until`` changes.
    """

    def __init__(self, newest: Method, until: int, conversions: Sequence[_Conversion]) -> None:
        used: list[_Conversion] = []

        def old(conversion: _Conversion, is_strict: bool) -> Shape:
            used.append(conversion)
            return old_shape(conversion.migrations[0], is_strict)

        def arguments(replacement_of: Callable[[_Conversion], Replacement]) -> tuple[Any, ...]:
            replacements = {hint: replacement_of(one) for one in conversions for hint in one.hints}
            resolver = newest._resolver.replacing(replacements)
            marker = Marker(newest.kind, newest.since, until, "", newest.internal)
            return newest.name, newest.function, marker, resolver, newest.part

        def replacement(one: _Conversion) -> Replacement:
            return Replacement(partial(old, one), partial(_Migrated, one), partial(_old_annotation, one.migrations[0]))

        super().__init__(*arguments(replacement))
        self.declared_in = [(until - 1, lambda: 0)]
        self.newest = newest
        _ = self.parameters  # resolves the annotations, so that ``used`` has the parameters' conversions alone
        self.argument_tables = list({table.name: table for one in used for table in one.tables}.values())
        self.compile()  # adds the result's conversions to ``used``
        self.uses_changed_type = any(migration.to == until for one in used for migration in one.migrations)
        self.converting = Method(*arguments(lambda one: Replacement(partial(_Migrated, one))))
        expected = self.converting.parameters.get("expected")
        if kv_method_name(self) == "compare_and_set" and isinstance(expected, Nullable):
            self.converting.parameters["expected"] = _Expected(expected.parts[0], not is_recipes_own(self))
        has_whole_values = is_recipes_own(newest) and has_migrated_values(newest, until - 1, until)
        if self.uses_changed_type and not has_whole_values and _union_members(self) != _union_members(newest):
            raise TypeError(
                f"{self._title} has a migrated type in a union, whose members are sent with their class names. replog "
                f"cannot know the name that version {until - 1} used; add the method's old form with until={until}"
            )

    def default_of(self, parameter: str) -> bytes | None:
        return self.converting.default_of(parameter)

    def run(self, service: object, given: dict[str, Any]) -> bytes:
        if kv_method_name(self) == "get" and is_recipes_own(self) and has_cluster_version(STORED_VALUE_COMPARISONS):
            return self._run_get(service, given)
        if "result" not in given or not self._is_unconvertible_result(given["result"]):
            return self.converting.run(service, given)
        # A failure of the command would make the finished job run again.
        result = UnconvertedResult(given.pop("result"), self.until - 1)
        current_frame("a queue").find_lossy_argument = None
        self.converting.structure(given)
        return encode_result(self.converting.result.unstructure(self.function(self.part, result=result, **given)))

    def _run_get(self, service: object, given: dict[str, Any]) -> bytes:
        """Run ``KV.get``, and also pass a stored None through ``down``."""
        reply = self.converting.run(service, given)
        entry = cast(Any, self.part)._entries.get(given["key"]) if reply == NO_RESULT else None
        if entry is not None and entry.value is None:
            return encode_result(converted_none(self.converting.result.parts[0].unstructure))
        return reply

    def _is_unconvertible_result(self, plain: Any) -> bool:
        """Return whether this call delivers a job's result that fits its old type, and for which ``up`` raises."""
        names = self.part._replog_result_methods if isinstance(self.part, Attachable) else ()
        if self.name.rpartition(".")[2] not in names or not has_cluster_version(UNCONVERTED_JOB_RESULTS):
            return False
        self.structure({"result": plain})
        with suppress_all_but(*TRANSIENT_ERRORS):
            self.converting.structure({"result": plain})
            return False
        return True


def _union_members(method: Method) -> set[str]:
    shapes = parts_of(*method.parameters.values(), method.result)
    return {*shape.by_name for shape in shapes if isinstance(shape, Union)}


def add_converted_methods(layout: Layout) -> None:
    """Add a derived form to each method that takes or returns a migrated row. A second call does nothing."""
    if layout.has_converted_methods:
        return
    versions = {one.to for table in layout.tables.values() for one in table._migrations if one.to > layout.first_served}
    conversions = {until: _conversions(layout, until) for until in sorted(versions, reverse=True)}
    # Nothing is changed until every annotation has been resolved.
    derived = [(method, list(_forms(method, conversions))) for method in layout.methods.values()]
    for later, forms in derived:
        for form in forms:
            form.earlier, later.earlier, later.since = later.earlier, form, form.until
            layout.simple_methods.pop(form.name, None)
            later = form
    layout.has_converted_methods = True


def form_for_caller(layout: Layout, method: Method, caller: int, cluster_version: int) -> Method:
    """Return the form that serves a client of a ``previous`` class, or else ``method``, which ``Layout.form`` chose."""
    if 0 < caller < layout.first_served and cluster_version >= VALUES_FOR_PREVIOUS_CLIENTS:
        return value_form(layout, method.name, caller) or method
    return method


def value_form(layout: Layout, name: str, version: int) -> ConvertedMethod | None:
    """Return the form of a recipe's method that converts the values of an earlier version, if there is one."""
    if (name, version) not in layout.value_forms:
        layout.value_forms[name, version] = _find_value_form(layout, layout.methods[name], version)
    return cast("ConvertedMethod | None", layout.value_forms[name, version])


def _find_value_form(layout: Layout, newest: Method, version: int) -> ConvertedMethod | None:
    if version < layout.oldest or not has_migrated_values(newest, version, layout.version):
        return None
    add_converted_methods(layout)
    try:
        earlier = layout.form(newest.name, version)
    except LookupError:  # a later version has added the part
        return None
    if version >= layout.first_served:
        return earlier if isinstance(earlier, ConvertedMethod) else None
    values = next(one for one in _migrated_types(layout) if one.part is newest.part)
    later = [one for one in values.migrations if one.to > version and one.down]
    # The table also has the migrations that only a previous class declares.
    is_complete = len(later) == sum(one.to > version for one in values.tables[0]._migrations)
    if not (is_complete and all(map(is_recipes_own, (earlier, *newest.forms())))):
        return None
    return ConvertedMethod(newest, later[0].to, [values._replace(migrations=later)])


def is_recipes_own(method: Method) -> bool:
    return str(method.function.__module__).startswith("replog.recipes.")


def _forms(method: Method, conversions: Mapping[int, Sequence[_Conversion]]) -> Iterator[ConvertedMethod]:
    for until, every in conversions.items():
        applicable = [one for one in every if one.part is None or one.part is method.part]
        is_in_range = method.since < until and not method.until
        if applicable and is_in_range and (form := ConvertedMethod(method, until, applicable)).uses_changed_type:
            yield form


def _conversions(layout: Layout, until: int) -> list[_Conversion]:
    """Return the row and value types that a migration to version ``until``, or to a later version, replaces."""
    found = []
    classes = []
    for one in _migrated_types(layout):
        if later := [migration for migration in one.migrations if migration.to >= until]:
            found += [one._replace(migrations=later)] if one.part is not None else []
            if (cls := _new_class(one.shape, old_shape(later[0]))) is not None:
                classes.append(one._replace(hints=(cls,), migrations=later, part=None))
    for hints in dict.fromkeys(one.hints for one in classes):
        same = [one for one in classes if one.hints == hints]
        # If a class replaces different types in two tables, nothing says which of them a method had.
        if all(one.migrations[0].old == same[0].migrations[0].old for one in same):
            found.append(same[0]._replace(tables=[*one.tables for one in same]))
    return found


def _migrated_types(layout: Layout) -> Iterator[_Conversion]:
    """Yield the value type of each part and the row type of each other table that has migrations."""
    others = dict(layout.tables)
    for part in layout.parts:
        if part._replog_migrations:
            tables = [others.pop(getattr(part, name).name) for name in part._replog_value_tables]
            variables = part._replog_value_variables
            shape = tables[0]._resolver.shape(variables[0], f"the values of {part._replog_path[:-1]}")
            yield _Conversion(variables, shape, part._replog_migrations, part, tables)
    for table in others.values():
        if migrations := [one._replace(resolver=one.resolver or table._resolver) for one in table._migrations]:
            yield _Conversion((), table._codec.row, migrations, None, [table])


def _new_class(new: Shape, old: Shape) -> type | None:
    """Return the class of the row type ``new``, if it is a record or enum that the row type ``old`` does not use."""
    if not isinstance(new, (Record, Choice)) or not new.classes or new.name != new.classes[0].__name__:
        return None  # only an annotation that is just a class shows which values are rows
    is_used_by_old = any(new.classes[0] in part.classes for part in old.walk())
    return None if is_used_by_old else new.classes[0]
