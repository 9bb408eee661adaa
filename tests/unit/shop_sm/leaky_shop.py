"""A deliberately buggy shop that loses one unit of stock per shipped order. The simulator must detect it."""

from replog.state_machine import Command, TimerState
from shop_sm import Shop
from shop_sm.commands import Batch, ShipOrder, decode_command
from shop_sm.model import keys, records
from shop_sm.workload import ShopWorkload


class LeakyShop(Shop):
    """A shop that returns correct results but corrupts its stock records."""

    def apply(self, state: TimerState, command: Command) -> bytes:
        reply = super().apply(state, command)
        wanted = decode_command(command.payload)
        if isinstance(wanted, Batch) and isinstance(wanted.commands[0], ShipOrder):
            self.leak(state)
        return reply

    def leak(self, state: TimerState) -> None:
        stored = state.get(keys.PRODUCT + b"tea")
        if stored is not None:
            tea = records.decode_product(stored)
            tea.on_hand -= 1
            state.put(keys.PRODUCT + b"tea", records.encode(tea))


class LeakyWorkload(ShopWorkload):
    name = "leaky shop"

    def machine(self) -> Shop:
        return LeakyShop()


def sim_workload() -> LeakyWorkload:
    return LeakyWorkload()
