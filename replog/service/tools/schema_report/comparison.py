"""What ``replog schema check`` compares, and the changes and edits that it collects."""

import inspect
import json
import sys
from collections.abc import Iterable
from typing import Any, Literal

import attrs

from replog.service.class_members import Layout
from replog.service.schema.checked_state import CheckedState
from replog.service.schema.description import Schema, schema_at
from replog.service.schema.facts import Facts, Type, differences, is_dropped, outermost, type_at

from .code_writer import CodeWriter, classes_of, imports_for, qualified

type Verdict = Literal["safe", "warning", "missing"]
type Action = Literal["add above", "add", "add keywords", "replace"]


@attrs.frozen
class SchemaChange:
    """One difference between the deployed service and the code.

    Attributes:
        verdict: ``missing`` if a declaration is needed, ``warning`` if the deploy works but clients may notice it.
        subject: The member, such as ``table accounts`` or ``query balance``.
    """

    verdict: Verdict
    subject: str
    difference: str
    advice: str = ""


@attrs.frozen
class Edit:
    """Code to add to a class.

    Attributes:
        owner: The class, as ``module:Class``.
        action: Whether ``code`` goes above the class or at the end of its body, gives the keywords to add to an
            existing statement, or replaces the statement that starts alike.
    """

    owner: str
    action: Action
    code: str


class Comparison:
    """The deployed schema, the code's schemas, and the findings so far.

    Attributes:
        layout: The tables and methods of the code's service class.
        old: The deployed schema.
        state: The stored data to check the changes against, or None if only the schemas are compared.
        active: The deployed version.
        target: The version in which a declared change takes effect.
        now, new: The code's schema while the deployed version is active, and at its own newest version.
        changes: The differences that were reported so far.
        keywords: The keywords that the class statement needs, such as ``version``, with their source text.
        reported_parts: The prefixes of the parts that were reported as a whole, so that their members are not.
        drops: The tables that the code no longer has.
        introduced: The classes that the proposed migrations bring into a row.
        converted_rows: The old type of each row class whose proposed migration also converts arguments and results.
    """

    def __init__(self, layout: Layout, old: Schema, active: int, state: CheckedState | None) -> None:
        self.layout = layout
        self.old = old
        self.active = active
        self.target = active + 1
        self.state = state
        self.now = schema_at(layout, active)
        self.new = schema_at(layout, layout.version)
        self.changes: list[SchemaChange] = []
        self.keywords: dict[str, str] = {}
        self.reported_parts: tuple[str, ...] = ()
        self.drops = {name for name in old.tables if name not in self.new.tables}
        self.introduced: list[Type] = []
        self.converted_rows: dict[str, Type] = {}
        self._edits: list[tuple[type, Action, str]] = []
        """Each proposed edit: the class to change, where the code goes, and the code."""
        self._writers: dict[type, CodeWriter] = {}
        """For each class, the generator of the code that is proposed for it."""

    def report(self, verdict: Verdict, subject: str, difference: str, advice: str = "") -> None:
        self.changes.append(SchemaChange(verdict, subject, difference, advice))

    def edit(self, member: str, action: Action, code: str) -> None:
        """Propose an edit of the class that declares ``member``."""
        self.edit_class(self.owner_of(member), action, code)

    def edit_class(self, owner: type, action: Action, code: str) -> None:
        self._edits.append((owner, action, code))

    @property
    def is_complete(self) -> bool:
        """Whether no change that was reported so far lacks a declaration."""
        return all(change.verdict != "missing" for change in self.changes)

    def unreported(self, members: dict[str, Facts]) -> dict[str, Facts]:
        """Return the tables or methods outside the parts that are reported as a whole."""
        return {name: facts for name, facts in members.items() if not name.startswith(self.reported_parts)}

    def require_version(self) -> None:
        """Propose a new version, unless the class has one."""
        if self.layout.version < self.target:
            self.keywords = {"version": str(self.target)} | self.keywords

    def require_min_version(self, version: int) -> None:
        if version > int(self.keywords.get("min_version", self.layout.oldest)):
            self.keywords["min_version"] = str(version)

    def require_previous(self) -> None:
        """Propose to keep the deployed class, which then runs until the new version is active."""
        cls = self.layout.cls
        self.require_version()
        self.keywords["previous"] = f"{cls.__module__}_v{self.active}.{cls.__name__}"

    def owner_of(self, member: str) -> type:
        """Return the user's class that declares a table, index, method or part, or would declare a method."""
        return self._place(member)[0]

    def attribute_of(self, member: str) -> str:
        """Return the name of a member in its class, which ``name=`` can make differ from its stored name."""
        return self._place(member)[1]

    def part_of(self, member: str) -> Any:
        """Return the part that has a member, or None."""
        return next((part for part in self.layout.parts if part._replog_path == member.rpartition(".")[0] + "."), None)

    def value_part_of(self, table: str) -> str:
        """Return the name of the ``Queue`` or ``KV`` whose values a table stores, or ""."""
        part = self.part_of(table)
        is_of_values = part is not None and self.attribute_of(table) in part._replog_value_tables
        return table.rpartition(".")[0] if is_of_values else ""

    def _place(self, member: str) -> tuple[type, str]:
        """Return the class that declares a member, and the member's attribute in it."""
        part = self.part_of(member)
        layout = self.layout
        cls = layout.cls if part is None else type(part)
        own_name = member.rpartition(".")[2]
        found = layout.tables.get(member, self.part_of(f"{member}."))
        attribute = layout.methods[member].function.__name__ if member in layout.methods else own_name
        if found is not None:
            attribute = next((name for name, one in inspect.getmembers_static(part or cls) if one is found), own_name)
        owner = next((base for base in cls.__mro__ if attribute in vars(base)), cls)
        return layout.cls if is_library(owner) else owner, attribute

    def writer(self, member: str) -> CodeWriter:
        """Return the writer for the class that declares ``member``."""
        if (owner := self.owner_of(member)) not in self._writers:
            current = classes_at(self.new.tables.values(), "key", "row")
            current += classes_at(self.new.methods.values(), "arguments", "result")
            self._writers[owner] = CodeWriter(current, self.active)
        return self._writers[owner]

    def edits(self) -> list[Edit]:
        """Return the proposed edits with the imports and class copies that they need, grouped by class."""
        edits = list(dict.fromkeys(self._edits))  # two parts may have one class
        service = self.layout.cls
        if "previous" in self.keywords and (self.drops or self.layout.drops):
            self.keywords["drops"] = json.dumps(sorted(self.drops), ensure_ascii=False)
        if self.keywords:
            keywords = ", ".join(f"{name}={value}" for name, value in self.keywords.items())
            edits.insert(0, (service, "add keywords", f"class {service.__name__}(..., {keywords}):"))
        found = []
        for owner in dict.fromkeys(owner for owner, _, _ in edits):
            names = getattr(sys.modules.get(owner.__module__), "__dict__", {})
            own = [(action, code) for cls, action, code in edits if cls is owner]
            own.sort(key=lambda edit: edit[0] != "add keywords")
            above = self._writers[owner].definitions if owner in self._writers else []
            added = [code for action, code in own if action in ("add", "replace") or "down=" in code]
            imports = imports_for([*above, *added], names)
            if owner is service and "previous" in self.keywords:
                imports.insert(0, f"import {self.keywords['previous'].rpartition('.')[0]}")
            own = [(action, qualified(code, names)) for action, code in own]
            if text := "\n\n".join(filter(None, ["\n".join(imports), *(qualified(one, names) for one in above)])):
                own.insert(0, ("add above", text))
            found += [Edit(f"{owner.__module__}:{owner.__name__}", action, code) for action, code in own]
        return found


def classes_at(members: Iterable[Facts], *roots: str) -> list[Type]:
    """Return the records and enums that some tables or methods have under the paths ``roots``."""
    return [*classes_of(type_at(facts, root)) for facts in members for root in roots]


def is_library(definition: Any) -> bool:
    """Return whether a class or function is replog's own, so that the user cannot edit it."""
    return str(definition.__module__).startswith("replog.")


def summary(before: Facts, after: Facts, oldest: int = 1) -> str:
    """Describe all differences between two sets of facts, including the additions."""
    found = list(differences(before, after, oldest))
    reported = {path for path, _ in found}
    for path, fact in after.items():
        if path in reported:
            continue
        if is_dropped(fact) and not is_dropped(before.get(path, fact)):
            found.append((path, "is dropped"))
        elif path not in before and not is_dropped(fact):
            found.append((path, "is new"))
    return "; ".join(f"{path} {problem}" for path, problem in outermost(found))
