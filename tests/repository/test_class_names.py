"""A search for a public class finds no unrelated class of the same name."""

import re

from .imports import files, module_of
from .reference.api import sections


def test_no_internal_class_has_the_name_of_a_public_one() -> None:
    public = [(name, thing) for page in sections().values() for name, thing in page.items() if isinstance(thing, type)]
    names = {name.rpartition(".")[2] for name, _ in public}
    definitions = {(cls.__module__, cls.__name__) for _, cls in public}
    definitions.add(("replog.client.log_subscription", "FollowedLog"))  # the async form of ``blocking.FollowedLog``
    found = {
        (module_of(path), name)
        for path in files("replog")
        for name in re.findall(r"^ *class (\w+)[(:]", path.read_text(), re.MULTILINE)
    }
    assert {(module, name) for module, name in found - definitions if name in names} == set()
