"""Follows the printed advice of ``replog schema check`` literally, as a user who knows nothing else would."""

import ast
import re
import textwrap

_SECTION = re.compile(r"^(Add|Replace) (\w+) .*the class \S+:(\w+):\n((?:\n| {4}.*\n)+)", re.MULTILINE)


def follow(source: str, printed: str) -> str:
    """Return a module's source with the edits in the output of ``replog schema check``."""
    module = ast.parse(source)
    for _verb, place, name, block in _SECTION.findall(printed):
        (cls,) = (one for one in module.body if isinstance(one, ast.ClassDef) and one.name == name)
        code = textwrap.dedent(block)
        if place == "above":
            at = module.body.index(cls)
            module.body[at:at] = ast.parse(code).body
        elif place == "to":
            cls.body += ast.parse(code).body
        elif place == "this":
            for call in ast.parse(code).body:
                start = ast.unparse(call).partition(",")[0]
                cls.body = [call if ast.unparse(one).startswith(start) else one for one in cls.body]
        else:
            for statement in code.strip().split("\n\n"):
                _add_keywords(cls, statement)
    return ast.unparse(module)


def _add_keywords(cls: ast.ClassDef, statement: str) -> None:
    first_line = statement.partition("\n")[0]
    receiver, migrate, arguments = first_line.partition(".migrate(")
    keywords = ast.parse(f"f({arguments or first_line.rpartition('(')[2].rstrip(':')}", mode="eval").body.keywords
    if migrate:
        (target,) = (one.value for one in cls.body if ast.unparse(one).startswith(receiver + migrate))
    elif statement.startswith("class "):
        target = cls
    elif statement.startswith("@"):
        (method,) = (one for one in cls.body if f"def {getattr(one, 'name', '')}(" in statement)
        if not isinstance(method.decorator_list[0], ast.Call):
            method.decorator_list[0] = ast.Call(method.decorator_list[0], [], [])
        target = method.decorator_list[0]
    else:
        (target,) = (one.value for one in cls.body if ast.unparse(one).startswith(statement.partition("= ")[0] + "= "))
    names = {keyword.arg for keyword in keywords}
    target.keywords = [keyword for keyword in target.keywords if keyword.arg not in names] + keywords
