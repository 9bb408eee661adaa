"""Access to the bytecode of a function, including that of the functions inside it."""

from types import CodeType


def code_objects(code: CodeType) -> list[CodeType]:
    """Return ``code`` and the code of every function, lambda and comprehension in it, outermost first."""
    found = [code]
    for outer in found:
        found += [one for one in outer.co_consts if isinstance(one, CodeType)]
    return found
