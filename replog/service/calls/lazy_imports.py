"""Performs the lazy imports (PEP 810) that could define the class of a rejection."""

import sys
from functools import cache
from types import FunctionType, ModuleType
from typing import Any

from replog.service.values.lazy_annotations import resolved


@cache
def load_lazy_imports(module_name: str) -> None:
    """Perform the lazy imports of a module, and those of the application's modules that it reaches by imports."""
    package = module_name.partition(".")[0]
    names = [module_name]
    for name in names:
        if _is_application(name, package):
            values = map(resolved, list(vars(sys.modules[name]).values()))
            names += [one for one in dict.fromkeys(map(_module_name, values)) if one not in names]


def load_namesakes(name: str) -> None:
    """Perform each lazy import of this name, in any module outside replog."""
    for module in sys.modules.copy().values():
        if is_searched_module(module):
            resolved(vars(module).get(name))


def is_searched_module(value: Any) -> bool:
    """Return whether ``value`` is a module whose lazy imports could lead to a user's rejection. replog's never do."""
    if type(value) is not ModuleType:  # a subclass may load itself when an attribute is read
        return False
    return str(vars(value).get("__name__")).partition(".")[0] != "replog"


def _module_name(value: Any) -> str:
    """Return the name of a module, or of the module that defines a class or function. Return "" for other values."""
    if type(value) is ModuleType:
        return value.__name__
    return str(value.__module__) if issubclass(type(value), (type, FunctionType)) else ""


def _is_application(module_name: str, own_package: str) -> bool:
    """Return whether a module is loaded, and belongs to the service's package or to no library."""
    package = module_name.partition(".")[0]
    if module_name not in sys.modules or package == "replog" or package in sys.stdlib_module_names:
        return False
    if package == own_package:
        return True
    file = vars(sys.modules[module_name]).get("__file__")
    return "site-packages" not in str(file)
