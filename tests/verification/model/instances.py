"""The instances of the models in docs/tla that TLC checks: correct ones, and seeded faults that it must find.

Instances are small, because TLC explores every state. Each starts in a reachable state (``Init`` in the model) that is
close to the interesting part of a history.
"""

from typing import ClassVar

import attrs


@attrs.frozen(kw_only=True)
class Instance:
    """One run of TLC on Members.tla.

    Attributes:
        name: A unique name.
        start: The initial state.
        ballots: The ballots, each as era * 100 + counter * 10 + node.
        changing: The ballots whose leaders may propose a membership change.
        set_a, set_b: The voters of the memberships "A" and "B", with their versions.
        may_lose: The nodes whose disks may be lost.
        may_go: The voters that may stop permanently once they are removed.
        fault: The rules that are left out. If there are any, TLC must find a violation.
        is_small: Whether every test run checks the instance, and not only ``make model``.
    """

    model: ClassVar[str] = "Members.tla"

    name: str
    start: str
    ballots: tuple[int, ...]
    nodes: int = 4
    slots: int = 2
    changing: tuple[int, ...] = ()
    set_a: tuple[int, ...] = (2, 3, 4)
    version_a: int = 2
    set_b: tuple[int, ...] = (1, 2, 4)
    version_b: int = 2
    changes: tuple[str, ...] = ("A",)
    may_lose: tuple[int, ...] = ()
    may_go: tuple[int, ...] = ()
    fault: tuple[str, ...] = ()
    is_small: bool = False

    def config(self) -> str:
        """Return the content of TLC's configuration file."""
        constants = {
            "Nodes": _set(range(1, self.nodes + 1)),
            "NSlots": str(self.slots),
            "Ballots": _set(self.ballots),
            "Changing": _set(self.changing),
            "Founders": "{1, 2, 3}",
            "SetA": _set(self.set_a),
            "VerA": str(self.version_a),
            "SetB": _set(self.set_b),
            "VerB": str(self.version_b),
            "Changes": _names(self.changes),
            "MayLose": _set(self.may_lose),
            "MayGo": _set(self.may_go),
            "Start": f'"{self.start}"',
            "Faults": _names(self.fault),
        }
        return _config(constants, INVARIANTS)


@attrs.frozen(kw_only=True)
class RunInstance:
    """One run of TLC on RunOnce.tla. ``Instance`` describes the attributes."""

    model: ClassVar[str] = "RunOnce.tla"

    name: str
    ballots: tuple[int, ...] = (1, 2)
    slots: int = 3
    parts_max: int = 2
    fault: tuple[str, ...] = ()
    is_small: bool = False

    def config(self) -> str:
        """Return the content of TLC's configuration file."""
        constants = {
            "NSlots": str(self.slots),
            "Ballots": _set(self.ballots),
            "PartsMax": str(self.parts_max),
            "Faults": _names(self.fault),
        }
        return _config(constants, ("Serial", "RevealedIsChosen"))


AnyInstance = Instance | RunInstance


def _config(constants: dict[str, str], invariants: tuple[str, ...]) -> str:
    lines = [f"  {name} = {value}" for name, value in constants.items()]
    return "\n".join(["SPECIFICATION Spec", "CONSTANTS", *lines, *(f"INVARIANT {one}" for one in invariants), ""])


def _set(numbers: tuple[int, ...] | range) -> str:
    return "{" + ", ".join(map(str, numbers)) + "}"


def _names(names: tuple[str, ...]) -> str:
    return "{" + ", ".join(f'"{name}"' for name in names) + "}"


INVARIANTS = (
    "Agree",
    "OneValue",
    "OneSet",
    "NoneAbove",
    "ReleasedIsChosen",
    "OneVersion",
    "ErasLinked",
    "ReadSafe",
    "Held",
)

HOLD: tuple[AnyInstance, ...] = (
    Instance(name="released by one", start="era", ballots=(11, 12, 113), is_small=True),
    Instance(name="accepted by one", start="one", ballots=(11, 12, 113)),
    Instance(name="no common voter", start="one", ballots=(11, 114), nodes=6, set_a=(4, 5, 6)),
    Instance(name="the new ones go on unheard", start="one", ballots=(11, 12, 111), set_a=(1, 4), is_small=True),
    Instance(name="two rivals", start="cas", ballots=(11, 12, 112), changing=(12,)),
    Instance(
        name="two changes", start="era", ballots=(11, 113, 212), slots=3, changes=("B",), version_b=3, changing=(113,)
    ),
    Instance(
        name="two changes, four slots",
        start="era",
        ballots=(11, 113, 212),
        slots=4,
        changes=("B",),
        version_b=3,
        changing=(113,),
    ),
    Instance(name="above an older change", start="drop", ballots=(11, 12, 13, 113)),
    Instance(
        name="removed voters go",
        start="era",
        ballots=(11, 114),
        nodes=6,
        set_a=(4, 5, 6),
        may_go=(1, 2, 3),
        is_small=True,
    ),
    Instance(name="a lost disk is replaced", start="one", ballots=(11, 12, 112), set_a=(1, 2, 4), may_lose=(3,)),
    RunInstance(name="deltas", is_small=True),
    RunInstance(name="deltas of three parts", slots=4, parts_max=3),
)
FAULTS: tuple[AnyInstance, ...] = (
    RunInstance(name="L3", fault=("a delta names its base",), is_small=True),
    RunInstance(name="L3 ballot", fault=("a name has a ballot",)),
    RunInstance(name="L5", fault=("a leader compares the chosen values",)),
    RunInstance(name="L5 parts", fault=("a leader waits for its last part",)),
    RunInstance(name="L6", fault=("a delta waits for all parts",)),
    RunInstance(name="L6 ballot", fault=("parts have one ballot",), is_small=True),
    Instance(
        name="M2",
        start="one",
        ballots=(11, 12),
        set_a=(1,),
        fault=("the new set counts votes, too",),
        is_small=True,
    ),
    Instance(
        name="M9",
        start="era",
        ballots=(11,),
        nodes=6,
        set_a=(4, 5, 6),
        may_go=(1, 2, 3),
        fault=("a removed voter goes at once",),
        is_small=True,
    ),
    Instance(name="M1", start="one", ballots=(11, 113), fault=("proposes above a stop",), is_small=True),
    Instance(
        name="M4 void",
        start="void",
        ballots=(11, 12, 13, 113),
        set_a=(1, 3, 4),
        fault=("void rule left out",),
    ),
    Instance(name="M4 stop", start="drop", ballots=(11, 12, 13, 113), fault=("adopts above a stop",), is_small=True),
    Instance(
        name="M5",
        start="one",
        ballots=(11, 113),
        nodes=5,
        set_a=(3, 4, 5),
        fault=("reads after the stop",),
        is_small=True,
    ),
    Instance(
        name="M13",
        start="one",
        ballots=(11, 12, 111),
        set_a=(1, 4),
        fault=("reads before an adopted stop",),
        is_small=True,
    ),
    Instance(
        name="M3 and M6",
        start="one",
        ballots=(11, 112, 113),
        fault=("votes in an era it has not adopted", "a candidate takes a higher era"),
    ),
    Instance(
        name="CAS",
        start="era",
        ballots=(11, 112),
        changing=(112,),
        changes=("A", "B"),
        set_a=(1, 2, 4),
        set_b=(2, 3, 4),
        fault=("cas left out",),
        is_small=True,
    ),
    Instance(name="P9", start="one", ballots=(11, 12), may_lose=(1, 2, 3), fault=("an amnesiac votes",), is_small=True),
)
