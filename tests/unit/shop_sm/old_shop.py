"""Generate ``old_shop.xz``: a command history and the records that the first storage format produced from it.

Run it against commit 189bf62, which writes that format, and not against the current code:

    PYTHONPATH=<a checkout of it> python tests/unit/shop_sm/old_shop.py tests/unit/shop_sm/old_shop.xz
"""

import lzma
import random
import sys
from pathlib import Path

import msgspec

from shop_sm.commands import encode_command
from tests.unit.shop_sm.comparison import history
from tests.unit.shop_sm.model import ModelShop
from tests.unit.shop_sm.shop_under_test import ShopUnderTest


def write(path: Path) -> None:
    """Write one random history, with the time elapsed before each command."""
    shop, model = ShopUnderTest(), ModelShop()
    sent = []
    for ms, command in history(random.Random(11), model, 300):
        shop.now_ms += ms
        model.do(command, shop.now_ms)
        payload = encode_command(command)
        sent.append((ms, payload, shop.do_bytes(payload)))
    records = dict(shop.store.scan(b"", None))
    path.write_bytes(lzma.compress(msgspec.msgpack.encode((sent, list(records.items())))))


if __name__ == "__main__":
    write(Path(sys.argv[1]))
