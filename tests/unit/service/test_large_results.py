"""A very long list that a query returns is encoded in steps, to the same bytes as in one piece."""

from __future__ import annotations

from typing import Any

import pytest

import replog
from replog.service.calls.large_results import ITEMS_MIN
from replog.service.calls.method_lookup import method_of
from replog.service.values.value_codecs import pack


class Numbers(replog.Service):
    @replog.query
    def first(self, count: int, last: Any = 0) -> list[int]:
        return [*range(count - 1), last]


@pytest.mark.parametrize("count", [ITEMS_MIN - 1, ITEMS_MIN])
def test_the_bytes_do_not_depend_on_the_way_of_encoding(count: int) -> None:
    assert method_of(Numbers.first).run(Numbers(), {"count": count}) == pack((0, [*range(count - 1), 0]))


def test_an_item_of_the_wrong_type_is_named() -> None:
    with pytest.raises(TypeError, match=rf"\[{ITEMS_MIN - 1}\]"):
        method_of(Numbers.first).run(Numbers(), {"count": ITEMS_MIN, "last": ["str", "text"]})
