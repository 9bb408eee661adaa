"""Usage: ``rolled_back.py ENDPOINT old|new KIND``. Submits an order, takes a checkpoint and prints the total."""

import sys
from dataclasses import make_dataclass

import replog
import replog.blocking
from replog.recipes import Log

Order = make_dataclass("Order", [("price", int), *[("note", str, "")] * ("old" not in sys.argv)], frozen=True)


class Exchange(replog.Service):
    orders = Log[Order]()


class Total:
    total = 0

    def apply(self, record):
        self.total += record.value.price

    def snapshot(self, file):
        file.write(b"%d" % self.total)

    def restore(self, file):
        self.total = int(file.read())


if __name__ == "__main__":
    endpoint, _, kind = sys.argv[1:]
    with (
        replog.blocking.connect([endpoint], options=replog.ClientOptions(timeout_s=120)) as client,
        Exchange.orders.replicate(client, store := Total(), kind=kind or None) as replicated,
    ):
        replicated.submit(Order(5))
        replicated.checkpoint(trim=True)
        print(store.total)
