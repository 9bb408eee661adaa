"""A command's stack decides which stored commands fail with ``RecursionError``, so it must never change.

The expected numbers are those that release 0.12 gives.
"""

from datetime import timedelta

import replog
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.submission_format import ActivateMachine, FoundCluster, Tick
from replog.state_machine import StateMachine

from .test_first_release_commands import replayed
from .test_versions import Replica


def frames_left() -> int:
    try:
        return 1 + frames_left()
    except RecursionError:
        return 1


class Plain(StateMachine, version=2):
    def __init__(self) -> None:
        self.frames = {}

    def apply(self, state, command):
        self.frames[command.payload] = frames_left()
        if command.payload == b"command":
            state.schedule("later", 0, b"timer")
        return b""

    def query(self, view, request):
        return b""

    def migrate_step(self, state, migration):
        self.frames[b"step"] = frames_left()


FRAMES = {}


class Typed(replog.Service):
    @replog.command
    def begin(self) -> None:
        FRAMES["command"] = frames_left()
        self.after(timedelta(0), self.end)

    @replog.command
    def end(self) -> None:
        FRAMES["timer"] = frames_left()


def test_a_plain_state_machine_keeps_its_stack() -> None:
    machine = Plain()
    replica = Replica(machine, FoundCluster(NEWEST_CLUSTER_VERSION, 1))
    replica.slot(replica.commands(b"command"))
    replica.slot(Tick())
    replica.slot(ActivateMachine(2, membership_version=1))
    replica.migrate()
    assert machine.frames == {b"command": 998, b"timer": 997, b"step": 994}


def test_a_service_keeps_its_stack() -> None:
    replica = Replica(Typed(), FoundCluster(NEWEST_CLUSTER_VERSION, 1))
    replica.slot(replica.commands(Typed._replog_layout.methods["begin"].encode_call((), {})))
    replica.slot(Tick())
    assert FRAMES == {"command": 995, "timer": 994}


def test_a_command_of_the_first_release_keeps_its_stack() -> None:
    frames = []
    replayed(lambda _state: frames.append(frames_left()) or b"")
    assert frames == [995]
