"""The unit tests' harness: a shop on the real Applier and an in-memory store, with one command per slot."""

from collections.abc import Sequence

import msgspec

from replog.apply.applier import Applier, SessionOptions
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.outcomes import Replies, SessionOpened
from replog.apply.submission_format import Commands, FoundCluster, OpenSession
from replog.paxos.ballot import Slot
from replog.paxos.values import Batch as SlotBatch
from replog.paxos.values import encode_value
from replog.storage.state.memory_store import MemoryStateStore
from shop_sm import Shop
from shop_sm.answers import Answer, ProductAnswer, Totals, decode_answer
from shop_sm.commands import AdjustStock, Command, PutProduct, RegisterCustomer, encode_command
from shop_sm.queries import ProductQuery, Query, TotalsQuery, encode_query
from shop_sm.results import Result, decode_result

MONDAY_MS = 19_723 * 86_400_000
HOUR_MS = 3_600_000


class ShopUnderTest:
    """A shop for tests. ``do`` applies a command in its own slot at ``now_ms``, and ``ask`` queries the state."""

    def __init__(self, machine: Shop | None = None, *, version: int = 1, cluster: int = NEWEST_CLUSTER_VERSION) -> None:
        self.store = MemoryStateStore()
        self.applier = Applier(machine or Shop(), self.store, SessionOptions())
        self.now_ms = MONDAY_MS
        self.slot = 0
        self.sequence = 1
        self.key = b""
        if version > 1:
            self.apply(FoundCluster(cluster, version))
        self.session = self.open_session()

    def open_session(self) -> int:
        self.key = self.slot.to_bytes(16, "big")
        answer = self.apply(OpenSession(self.key))[0]
        assert isinstance(answer, SessionOpened)
        self.sequence = 1
        return answer.session

    def wait(self, ms: int) -> None:
        """Advance log time. After a long wait, the client continues in a new session."""
        self.now_ms += ms
        if ms > HOUR_MS:
            self.session = self.open_session()

    def apply(self, submission: msgspec.Struct) -> Sequence[object]:
        self.slot += 1
        value = encode_value(SlotBatch(self.now_ms, [msgspec.msgpack.encode(submission)]))
        return [message for key, message, _ in self.applier.apply(Slot(self.slot), value) if key == self.key]

    def do_bytes(self, payload: bytes) -> bytes:
        answer = self.apply(Commands(self.session, self.sequence, self.sequence, [payload], self.key))[0]
        assert isinstance(answer, Replies), answer
        assert answer.failed == [], answer.replies
        self.sequence += 1
        return answer.replies[0]

    def do(self, command: Command) -> Result:
        return decode_result(self.do_bytes(encode_command(command)))

    def ask(self, query: Query) -> Answer:
        return decode_answer(self.applier.query(encode_query(query)))

    def violations(self) -> list[str]:
        return list(self.applier.violations())

    def product(self, sku: str) -> ProductAnswer:
        answer = self.ask(ProductQuery(sku))
        assert isinstance(answer, ProductAnswer), answer
        return answer

    def stock(self, sku: str) -> tuple[int, int, int]:
        """Return a product's units as (on hand, reserved, sold)."""
        product = self.product(sku)
        return product.on_hand, product.reserved, product.sold

    def totals(self) -> Totals:
        answer = self.ask(TotalsQuery())
        assert isinstance(answer, Totals), answer
        return answer


def stocked_shop(version: int = 1) -> ShopUnderTest:
    """Return a shop with the customer ann and ten units each of tea (2.50 USD) and a pot (19.99 USD)."""
    shop = ShopUnderTest(version=version)
    for sku, price in (("tea", 250), ("pot", 1_999)):
        shop.do(PutProduct(sku, sku.title(), price, "USD", f"https://shop.example/{sku}.jpg"))
        shop.do(AdjustStock(sku, 10, "delivery-1"))
    shop.do(RegisterCustomer("ann", "Ann"))
    return shop
