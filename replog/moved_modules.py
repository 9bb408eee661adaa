"""Keeps the earlier paths of moved modules importable.

A pickle names the module of each class in it. For example, a ``Page`` that a program cached under an earlier release
names ``replog.service.pages``. Importing an earlier path gives the same module object as the current path.
"""

from __future__ import annotations

import sys
from collections.abc import MutableSequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

_MOVES: Final = (
    ("service", "service.values", "annotations codec_rules constraints keys ordered_sets pydantic_models"),
    ("service", "service.values", "record_codecs record_kinds source_code time_zones value_codecs"),
    ("service", "service.tables", "atomic index pages row_loans table"),
    ("service", "service.calls", "large_results method_lookup methods optional_fields rejections"),
    ("service", "service.versions", "caller_version_check converted_methods lost_field_check"),
    ("service", "service.versions", "migration upcoming_indexes"),
    ("service", "service.tools.json", "cli_values json_containers json_form json_scalars json_schemas"),
    ("service", "service.tools.queries", "cli_queries gateway_queries key_ranges"),
    ("service", "service.tools.replay", "row_check stored_values"),
    ("service.schema", "service.tools.schema_report", "code_writer comparison method_changes report schema_file"),
    ("service.schema", "service.tools.schema_report", "table_changes unfinished_code"),
    ("recipes", "recipes.parts", "cluster_version_gate cron idle_workers kv locks queue schedules"),
    ("recipes", "recipes.parts", "value_part value_table"),
    ("recipes", "recipes.clients", "asyncio_scope lease_link lease_machine lease_requests lease_stop lease_tasks"),
    ("recipes", "recipes.clients", "lease_threads locks_client queue_client"),
)
"""Each row has the earlier package, the current package, and the modules that moved."""

CURRENT_PATHS: Final = {
    **{f"replog.{old}.{name}": f"replog.{new}.{name}" for old, new, names in _MOVES for name in names.split()},
    "replog.service.class_scope": "replog.service.values.lazy_annotations",
    "replog.service.table_queries": "replog.service.tools.queries.data_queries",
}


class _Importer:
    """Finds and loads a module by its earlier path."""

    @classmethod
    def find_spec(cls, name: str, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, cls) if name in CURRENT_PATHS else None  # type: ignore[arg-type]

    @staticmethod
    def create_module(spec: ModuleSpec) -> None:
        return None

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(CURRENT_PATHS[module.__name__])


def install(package_path: MutableSequence[str]) -> None:
    """Make the earlier paths in a package importable, given its ``__path__``.

    The importer becomes the last entry of that path. So it sees only imports from this package, and only those that
    match no file. An entry in ``sys.meta_path`` would see every failing import of the host program.
    """
    sys.path_importer_cache[__file__] = _Importer
    package_path.append(__file__)
