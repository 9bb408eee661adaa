"""A released version of the shop keeps its replies and its writes, because replicas would diverge otherwise.

``fixed_history.xz`` holds 1,800 encoded commands of the simulator's workload, as one MessagePack list. They are stored,
so that the workload may change. Commit 3504eb19 computed the digests of versions 1 to 3, and 4ff6cca6 that of 4.
"""

from __future__ import annotations

import hashlib
import lzma
from pathlib import Path

import msgspec
import pytest

from shop_sm.shop import NEWEST_VERSION

from .shop_under_test import ShopUnderTest

DIGESTS = {1: "895cb904cdc5e3fa", 2: "a4600acb2fb33214", 3: "589b34df793b2d8c", 4: "bfbe525bbe977dee"}
"""These never change."""


def digest_of_history(version: int, cluster: int) -> str:
    payloads = msgspec.msgpack.decode(lzma.decompress(Path(__file__).with_name("fixed_history.xz").read_bytes()))
    shop, digest = ShopUnderTest(version=version, cluster=cluster), hashlib.sha256()
    for number, payload in enumerate(payloads, 1):
        shop.wait(30)
        digest.update(shop.do_bytes(payload))
        if number % 100 == 0:
            digest.update(msgspec.msgpack.encode(list(shop.store.scan(b"", None))))
    return digest.hexdigest()[:16]


@pytest.mark.parametrize(("version", "cluster"), [*((version, 14) for version in DIGESTS), (NEWEST_VERSION, 15)])
def test_a_fixed_history_gives_the_recorded_replies_and_rows(version: int, cluster: int) -> None:
    assert digest_of_history(version, cluster) == DIGESTS.get(version)
