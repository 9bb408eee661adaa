"""Mutants of the HTTP gateway."""

from .mutation import Change, Mutant

CALLS, QUERIES = "gateway/calls.py", "service/tools/queries/gateway_queries.py"


def _mutant(name: str, path: str, old: str, new: str, tests: str = "calls") -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=(f"tests/unit/gateway/test_{tests}.py",))


MUTANTS = (
    _mutant("HTTP callers share their idempotency keys", CALLS, '"gateway:{caller.name}"', '"gateway:"'),
    _mutant(
        "a command whose result is lost is reported as not applied",
        CALLS,
        "except (ReplogError, Problem) as error:",
        "except Problem as error:",
    ),
    _mutant(
        "a reply is rendered with the types of a later version",
        QUERIES,
        " and compatible_since(layout, method.name, version) <= encoded_in",
        "",
    ),
    _mutant("a method with an underscore is reachable", QUERIES, "method if is_public or is_cli else None", "method"),
    _mutant(
        "a part's table with an underscore is reachable",
        "service/tools/queries/hidden_members.py",
        "if has_underscore(name) or name.startswith(parts))",
        'if name[0] == "_" or name.startswith(parts))',
    ),
    _mutant("a caller runs a method without its role", CALLS, " if role in caller.roles]", "]"),
    _mutant(
        "an outdated request of the gateway runs", "gateway/plain_command.py", "None, self._active))", "None, None))"
    ),
    _mutant("the gateway keeps types across a deploy", "gateway/plain_command.py", " or link is not self._link", ""),
    _mutant("the console needs no role", "gateway/console/pages.py", 'caller_of(request, "read")', "pass", "console"),
    _mutant("the console shows text as markup", "gateway/console/rendering.py", "autoescape=True,", "", "console"),
)
