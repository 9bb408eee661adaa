"""The tables of settings, from the fields and docstrings of the options classes."""

from collections.abc import Iterator

import attrs

from replog.client import ClientOptions
from replog.config import TABLES, ReplicaConfig

from .markdown import attribute_docstrings, items, line, split_sections, table

SECTIONS: dict[str, type] = {
    "Top-level keys": ReplicaConfig,
    **{f"`[{name}]`": kind for name, kind in TABLES.items()},
    "Client options": ClientOptions,
}
COMMON = {
    "Top-level keys": "data_dir members bind state_machine insecure access",
    "`[tls]`": "certificate key ca mode",
    "`[admin]`": "address",
    "`[bootstrap]`": "cluster founders label address may_found",
    "`[log]`": "bytes_max",
    "`[paxos]`": "election_rounds",
    "`[transport]`": "connections_max",
    "`[node]`": "leader_priority tenant_commands_per_s_max tenant_bytes_per_s_max",
    "Client options": "timeout_s follower_reads tracing",
}
"""The settings that users have a reason to change, by section. Another page lists all others."""
COLUMNS = ("Key", "Default", "Meaning")


def format_default(default: object) -> str:
    """Format a default value for a reader."""
    match default:
        case attrs.NOTHING:
            return "required"
        case attrs.Factory(takes_self=True):
            return "see text"
        case attrs.Factory():
            return format_default(default.factory())
        case dict() if default:
            return "see text"
        case bool():
            return str(default).lower()
        case int():
            return f"{default:,}"
        case float():
            return f"{default:g}"
    return str(default) if default else "none"


def rows(kind: type) -> Iterator[tuple[str, str, str]]:
    """Yield the key, default and meaning of each setting. The meaning is empty if the field has no docstring."""
    _, sections = split_sections(kind.__doc__ or "")
    meanings = dict(items(sections.get("Args", "")) + items(sections.get("Attributes", "")))
    meanings |= attribute_docstrings(kind)
    for field in attrs.fields(kind):
        if kind is not ReplicaConfig or field.name not in TABLES:
            is_whole_mib = "bytes" in field.name and type(field.default) is int and field.default % 2**20 == 0
            default = (
                f"{field.default // 2**20:,} MiB" if is_whole_mib and field.default else format_default(field.default)
            )
            yield f"`{field.name}`", default, line(meanings.get(field.name, ""))


def render_common() -> str:
    sections = []
    for heading, keys in COMMON.items():
        by_key = {row[0].strip("`"): row for row in rows(SECTIONS[heading])}
        chosen = [by_key[key] for key in keys.split()]
        sections.append(f"## {heading}\n\n{table(COLUMNS, chosen)}")
    return "\n".join(sections)


def render_advanced() -> str:
    sections = []
    for heading, kind in SECTIONS.items():
        common = COMMON.get(heading, "").split()
        others = [row for row in rows(kind) if row[0].strip("`") not in common]
        if others:
            summary = line(split_sections(kind.__doc__ or "")[0])
            sections.append(f"## {heading}\n\n{summary}\n\n{table(COLUMNS, others)}")
    return "\n".join(sections)
