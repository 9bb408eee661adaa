"""Makes the lists, dicts and sets in the body of a service's class, and in its parts, read-only for commands.

Such a value is not replicated, so a restart would lose what a command has put there. A descriptor takes its place in
the class, and gives commands a copy whose changing methods raise. They raise even if they would change nothing, because
that could differ between replicas. All other code gets the value itself.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from typing import Any, Final

from replog.apply.deploys.versions import READ_ONLY_CLASS_DATA, READ_ONLY_FROZENDICT_VALUES

from .context import has_cluster_version, running
from .values.ordered_sets import BUILT_IN

_ORIGIN: Final = "_replog_origin"
"""A read-only value has its own ``id`` and its attribute's name here. ``copy.copy`` passes both on unchanged."""
_PART_DATA: Final = "_replog_data_"
"""With the name of an attribute, this is where a part keeps its ``ClassData``."""
_CHANGING_METHODS: Final = """
    __delitem__ __iadd__ __iand__ __imul__ __ior__ __isub__ __ixor__ __setitem__ add append appendleft clear
    difference_update discard extend extendleft insert intersection_update move_to_end pop popitem popleft remove
    reverse rotate setdefault sort subtract symmetric_difference_update update
""".split()  # noqa: SIM905


def _protected_name(value: Any) -> str:
    """Return the attribute that a read-only value belongs to, or "" for a copy of one, which a command may change."""
    identity, name = vars(value).get(_ORIGIN, (0, ""))
    return str(name) if identity == id(value) else ""


def _guarded(method: Callable[..., Any]) -> Callable[..., Any]:
    def guarded(value: Any, /, *args: Any, **kwargs: Any) -> Any:
        if name := _protected_name(value):
            raise TypeError(
                f"a command cannot change {name}: an attribute is not replicated, and is lost on restart. Keep "
                "state in a replog.Table. If the attribute is only a cache, put `cache` in its name"
            )
        return method(value, *args, **kwargs)

    return guarded


def _default_item(value: Any, key: object) -> Any:
    """Return the default of a ``defaultdict``. A read-only one does not store it."""
    if (name := _protected_name(value)) and value.default_factory is not None:
        return _read_only(value.default_factory(), name, {})
    return defaultdict.__missing__(value, key)


def _read_only_class(base: type) -> type:
    methods = {name: _guarded(getattr(base, name)) for name in _CHANGING_METHODS if hasattr(base, name)}
    return type(base.__name__, (base,), methods | _OTHER_METHODS.get(base, {}))


_OTHER_METHODS: Final[dict[type, dict[str, Callable[..., Any]]]] = {
    defaultdict: {"__missing__": _default_item},
    set: {"__repr__": lambda value: repr(set(value))},
}
_READ_ONLY: Final = {cls: _read_only_class(cls) for cls in (list, dict, set, Counter, OrderedDict, defaultdict, deque)}
BUILT_IN.update({_READ_ONLY[cls]: cls for cls in (list, dict, set)})


def _read_only(value: Any, name: str, copies: dict[int, Any]) -> Any:
    """Return a value with a read-only copy of each container in it. ``copies`` has those made so far, by ``id``."""
    cls = type(value)
    if cls is tuple:
        return tuple(_read_only(item, name, copies) for item in value)
    if cls is frozendict and has_cluster_version(READ_ONLY_FROZENDICT_VALUES):
        return frozendict({key: _read_only(item, name, copies) for key, item in value.items()})
    if cls not in _READ_ONLY or id(value) in copies:
        return copies.get(id(value), value)
    arguments = value.__reduce__()[1] if cls in (defaultdict, deque) else ()  # the default factory, or ``maxlen``
    copy = copies[id(value)] = _READ_ONLY[cls](*arguments)
    if isinstance(value, dict):
        for key, item in value.items():
            copy[key] = _read_only(item, name, copies)
    elif cls is set:
        copy.update(value)
    else:
        copy.extend(_read_only(item, name, copies) for item in value)
    vars(copy)[_ORIGIN] = (id(copy), name)
    return copy


class ClassData:
    """Stands for a container in a class body. ``_replog_value`` is that container."""

    _replog_value: Any = None

    def __init__(self, name: str, value: Any) -> None:
        self._name = name
        self._replog_value = value
        self._copies: dict[int, Any] = {}
        """What commands get at each cluster version. It is emptied whenever the program may change the value."""

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        frame = running.get(None)
        if frame is None:
            self._copies.clear()
        if frame is None or frame.state.is_local or frame.state.versions.cluster < READ_ONLY_CLASS_DATA:
            return self._replog_value
        version = frame.state.versions.cluster
        copy = self._copies.get(version)  # another thread may remove it
        if copy is None:
            copy = self._copies[version] = _read_only(self._replog_value, self._name, {})
        return copy


class _PartData:
    """Stands for an attribute that a part's ``__init__`` sets. It reads that part's ``ClassData``, if there is one."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, part: object, owner: type | None = None) -> Any:
        own = getattr(part, "__dict__", {})
        if self._name not in own:
            raise AttributeError(self._name)
        data = own.get(_PART_DATA + self._name)
        return own[self._name] if data is None else data.__get__(part)

    def __set__(self, part: object, value: object) -> None:
        vars(part)[self._name] = value


def _needs_protection(name: str, value: object) -> bool:
    is_container = type(value) in (*_READ_ONLY, frozendict)
    return is_container and not name.startswith(("__", "_replog")) and "cache" not in name.lower()


def protect_class_data(cls: type) -> None:
    """Replace the containers of a service's or part's class and of its bases, except those that are called a cache."""
    for owner in cls.__mro__:
        for name, member in vars(owner).copy().items():
            value = member._replog_value if type(member) is ClassData else member
            if _needs_protection(name, value):
                setattr(owner, name, ClassData(f"{owner.__name__}.{name}", value))


def protect_part_data(part: object) -> None:
    """Protect the containers of a part's class, and those that its ``__init__`` has stored.

    A name that the class defines too is skipped, because other parts may rely on that default or property.
    """
    cls = type(part)
    protect_class_data(cls)
    for name, value in vars(part).copy().items():
        if _needs_protection(name, value) and not hasattr(cls, name):
            vars(part)[_PART_DATA + name] = ClassData(f"{cls.__name__}.{name}", value)
            setattr(cls, name, _PartData(name))
