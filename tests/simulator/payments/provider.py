"""``Provider``: the outside world of the simulated payments, against which their outcomes are checked."""

from collections import defaultdict

from replog.recipes import DoNotRetry

from .service import Payment, Step


class Provider:
    """A bank and a carrier. Each effect happens once for its idempotency key, and none after a refund."""

    def __init__(self) -> None:
        self._receipts: defaultdict[int, dict[Step, dict[int, str]]] = defaultdict(lambda: defaultdict(dict))
        """The effects, by payment, step and idempotency key."""
        self._refunded: set[int] = set()

    def perform(self, payment: int, step: Step, key: int) -> str:
        """Take a step, and return its receipt. A refund is refused once the goods are shipped."""
        receipts = self._receipts[payment]
        if step == "refund":
            if not receipts["ship"]:
                self._refunded.add(payment)
            return "shipped" if receipts["ship"] else "refunded"
        if payment in self._refunded:
            raise DoNotRetry("the payment was refunded")
        return receipts[step].setdefault(key, f"{step} {payment} with the key {key}")

    def problem_with(self, id: int, payment: Payment) -> str:
        """Return how a payment's row contradicts what has happened, or ""."""
        receipts = self._receipts[id]
        if any(len(by_key) > 1 for by_key in receipts.values()):
            return f"has had a step twice: {dict(receipts)}"
        for step, result in payment.handled:
            if step != "refund" and result not in ("dead", *receipts[step].values()):
                return f"has the receipt {result!r}, which the provider never gave"
        is_complete = all(receipts[step] for step in ("authorise", "capture", "ship")) and id not in self._refunded
        if payment.state == "paid" and not is_complete:
            return f"is paid, but the provider has {dict(receipts)}"
        if payment.state == "refunded" and (id not in self._refunded or receipts["ship"]):
            return "is refunded, but the provider has kept the money or shipped the goods"
        return ""
