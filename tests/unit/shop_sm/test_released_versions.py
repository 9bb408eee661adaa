"""A released version of the shop keeps its replies and its writes, because replicas would diverge otherwise.

``fixed_history.xz`` holds 1,800 encoded commands of the simulator's workload, as one MessagePack list. They are stored,
so that the workload may change. Commit 3504eb19 computed the digests of versions 1 to 3, and 4ff6cca6 that of 4.

``tracked_history.xz`` has the same form, and adds the commands of cluster version 16.

``refusal_history.xz`` holds commands that reach every refusal, alone and in pairs. ``refusal_history.py`` recorded it
with commit 10206fa4.
"""

import hashlib
import lzma
from pathlib import Path

import msgspec
import pytest

from shop_sm.commands import decode_command
from shop_sm.shop import NEWEST_VERSION

from . import refusal_history
from .shop_under_test import ShopUnderTest

DIGESTS = {1: "895cb904cdc5e3fa", 2: "a4600acb2fb33214", 3: "589b34df793b2d8c", 4: "bfbe525bbe977dee"}
"""These never change."""

REFUSAL_DIGESTS = {
    (refusal_history.FIRST_RELEASE, 14): "51823687018e8bf8",
    (1, 14): "59968a947539cdaa",
    (2, 14): "ea19c81f04f32c6a",
    (3, 14): "6185929659c2bb6d",
    (4, 14): "a3094e6c85ff6aa9",
    (4, 15): "e648754b351e15c2",
}
"""The digest for each shop version and cluster version. These never change either."""


def digest_of_history(version: int, cluster: int, name: str = "fixed_history.xz") -> str:
    payloads = msgspec.msgpack.decode(lzma.decompress(Path(__file__).with_name(name).read_bytes()))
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


@pytest.mark.parametrize(("version", "cluster"), REFUSAL_DIGESTS)
def test_every_refusal_gives_the_recorded_reply_and_rows(version: int, cluster: int) -> None:
    history = refusal_history.load()
    replies, digest = refusal_history.replay(history, version, cluster)
    for (_, payload), reply, recorded in zip(history.steps, replies, history.replies[version, cluster], strict=True):
        assert reply == recorded, decode_command(payload)
    assert digest == REFUSAL_DIGESTS[version, cluster]


def test_cluster_version_16_gives_the_recorded_replies_and_rows() -> None:
    assert digest_of_history(4, 16) == "b48d34a2afeac653"
    assert digest_of_history(4, 16, "tracked_history.xz") == "e4a13155a23bf8c1"
    assert refusal_history.replay(refusal_history.load(), 4, 16)[1] == "a1df53fd1ead62c9"


def test_cluster_version_17_gives_the_recorded_replies_and_rows() -> None:
    assert digest_of_history(4, 17, "tracked_history.xz") == "248453258073984c"


def test_cluster_version_18_gives_the_recorded_replies_and_rows() -> None:
    assert digest_of_history(4, 18, "tracked_history.xz") == "248453258073984c"
