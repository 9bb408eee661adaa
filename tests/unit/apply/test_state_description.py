"""``StateMachine.check_state`` receives the description that the previous code gave of the stored state."""

from replog.apply.applier import Applier
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch, encode_value
from replog.state_machine import StateView
from replog.storage.state.memory_store import MemoryStateStore

from .harness import Machine


class Describing(Machine):
    def __init__(self, description: bytes | None) -> None:
        super().__init__(lambda _state, _command: b"")
        self._description = description
        self.received: list[bytes | None] = []

    def check_state(self, view: StateView, description: bytes | None) -> bytes | None:
        self.received.append(description)
        return self._description


def run_once(store: MemoryStateStore, description: bytes | None, *, is_flushed: bool = True) -> bytes | None:
    """Start code with this description, apply a slot and crash. Return the description that the code received."""
    machine = Describing(description)
    applier = Applier(machine, store)
    applier.apply(Slot(applier.applied_through + 1), encode_value(Batch(1, [])))
    if is_flushed:
        assert applier.begin_flush()
        applier.flush()
        applier.end_flush()
    store.crash()
    (received,) = machine.received
    return received


def test_each_start_receives_the_last_description_that_was_given() -> None:
    store = MemoryStateStore()
    assert [run_once(store, given) for given in (b"one", b"two", None, b"two")] == [None, b"one", b"two", b"two"]


def test_a_description_is_stored_only_together_with_a_slot() -> None:
    store = MemoryStateStore()
    run_once(store, b"one")
    run_once(store, b"two", is_flushed=False)
    assert run_once(store, b"three") == b"one"
