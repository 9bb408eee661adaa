"""The advice for a price that the shop refuses only because its cluster version is too low."""

from __future__ import annotations

from shop_sm.limits import HIGH_PRICE_MINOR_MAX, PRICE_MINOR_MAX
from shop_sm.results import InvalidField

FINALIZE = "For a higher limit, start every replica with this release, then run `replog upgrade finalize`."


def finalize_advice(result: object, price_minor: int) -> str:
    """Return the advice if ``result`` refuses a price or shipping charge that finalizing allows, or an empty string."""
    is_refused = isinstance(result, InvalidField) and result.field in ("price_minor", "shipping_minor")
    return FINALIZE if is_refused and PRICE_MINOR_MAX < price_minor <= HIGH_PRICE_MINOR_MAX else ""
