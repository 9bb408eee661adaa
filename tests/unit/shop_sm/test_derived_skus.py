"""A row without a SKU of its own stays one product. Each row's unique price identifies it for the tests."""

import random

import pytest

from shop_sm import commands as c
from shop_sm.queries import ProductsQuery

from .memory_log import MemoryLog
from .test_import_commands import Import, log, run_import

__all__ = ["log", "run_import"]

pytestmark = pytest.mark.slow

SHOPIFY = "Handle,Title,Option1 Value,Variant SKU,Variant Price,Variant Inventory Qty\n"
SHOES = SHOPIFY + "shoe,Shoe,40,S,1,5\nshoe,,41,S,2,5\n"
ETSY = "TITLE,PRICE,CURRENCY_CODE,QUANTITY,SKU\n"
PLAIN = "name,price,stock,sku\nMug,1,2,\nJug,2,3,\n"
WOO = "ID,Name,Regular price\n7,{},1\n"
SEEDS = [pytest.param(seed, marks=[pytest.mark.long] * (seed >= 4)) for seed in range(100)]


def prices(log: MemoryLog) -> dict[str, int]:
    return {one.sku: one.price_minor // 100 for one in log.shop.ask(ProductsQuery()).products}


@pytest.mark.parametrize("seed", SEEDS)
def test_variants_keep_their_skus_in_any_order_and_under_any_title(
    log: MemoryLog, run_import: Import, seed: int
) -> None:
    rng = random.Random(seed)
    options = ["40", "140", "A+", "A-", "A", "S - M", "M", "大"]
    variants = [(handle, one) for handle in ("shoe", "boot") for one in rng.sample(options, 5)]
    variants += [("mug", "Default Title"), ("jug", "Default Title")]
    rows = [(*one, rng.choice(["", "S", "S", "'007", f"U{price}"]), price) for price, one in enumerate(variants)]
    titles, first = {handle: handle for handle, _ in variants}, None
    for turn in range(6):
        if turn % 2:
            titles = {handle: rng.choice([handle, f"New - {handle}{turn}"]) for handle in titles}
        some = rng.sample(rows, 6 if turn == 2 else len(rows))
        text = "".join(f"{handle},{titles[handle]},{option},{sku},{price},5\n" for handle, option, sku, price in some)
        done = run_import("product", SHOPIFY + text, "--update")
        first = first or prices(log)
        assert (done.code, prices(log), len(first)) == (0, first, len(rows)), done.err
        assert {log.shop.stock(sku)[0] for sku in first} == {5}


@pytest.mark.parametrize("seed", SEEDS)
def test_listings_keep_their_skus_in_any_order(log: MemoryLog, run_import: Import, seed: int) -> None:
    rng = random.Random(seed)
    names = ["Mug", "mug", "Mug!", "Müg", "杯", "碗", "☕", "x" * 200 + "a", "x" * 200 + "b", "Total eclipse", "12"]
    rows = [f"{name},{price},USD,5,\n" for price, name in enumerate(rng.sample(names, len(names)))]
    for size, count in ((3, 3), (7, 7), (11, 11), (11, 4), (11, 11)):
        before = prices(log)
        done = run_import("product", ETSY + "".join(rng.sample(rows[:size], count)))
        assert (done.code, len(prices(log))) == (0, size), done.err
        assert before.items() <= prices(log).items()


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (SHOES, SHOPIFY + "shoe,Boot,41,S,3,5", {"S": 1, "shoe-41": 3}),
        (SHOES, SHOPIFY + "boot,Boot,41,S,3,5\nboot,,40,S,4,5", {"S": 4, "shoe-41": 3}),
        (SHOES, SHOPIFY + "shoe,Boot,39,S,3,5\nshoe,,40,S,4,5", {"S": 4, "shoe-41": 2, "shoe-39": 3}),
        (SHOES, SHOPIFY + "shoe,Shoe,41,OWN,3,5", {"S": 1, "shoe-41": 3}),
        (SHOES, SHOPIFY + "shoe,Shoe,EU 40,S,3,5", {"S": 3, "shoe-41": 2}),
        (SHOES, SHOPIFY + "shoe,Shoe,EU 41,S,2,5\nshoe,,EU 40,S,1,5", None),
        (SHOPIFY + "mug,Mug,,M,1,5", SHOPIFY + "mug,Mug,Red,M,2,5\nmug,,Blue,M,3,5", None),
        (SHOPIFY + "mug,Mug,,M,1,5", SHOPIFY + "mug,Mug,Red,M,2,5\nmug,,Blue,B,3,5", {"M": 2, "B": 3}),
        (PLAIN + "Cup,3,1,C", SHOPIFY + "mug,Beaker,,C,4,5", None),
        (SHOES, SHOPIFY + "shoe,Shoe,41.0,S,3,5\nshoe,,40.0,S,4,5", {"S": 4, "shoe-41": 3}),
        (SHOPIFY + "shoe,Shoe,41.0,,1,5.0", SHOPIFY + "shoe,Shoe,41,,2,5", {"shoe-41": 2}),
        (SHOPIFY + "usb,USB,2.0,,1,5", SHOPIFY + "usb,USB,2.0,,2,5.0", {"usb-2-0": 2}),
        (PLAIN, SHOPIFY + "mug,Beaker,,B,3,5", {"mug": 1, "jug": 2, "B": 3}),
        (WOO.format("Mug"), WOO.format("Cup"), {"mug-7": 1}),
        (WOO.format("Mug"), "ID,Name,Regular price\n7,Big mug,2", {"mug-7": 2}),
        (WOO.format("Mug"), "ID,Name,Regular price\n7,Lamp,2", None),
        (WOO.format("Mug") + "8,Jug,2", WOO.format("Lamp") + "8,Rug,3", None),
        (SHOPIFY + "t,Tee,S,A,1,5\nt,,M,B,2,5", SHOPIFY + "t,Tee,M,A,3,5", {"A": 3, "B": 2}),
        (SHOPIFY + "t,T,S,t-s,1,5\nt,,M,t-m,2,5", SHOPIFY + "t,T,M,t-s,3,5\nt,,L,t-m,4,5", {"t-s": 3, "t-m": 4}),
        (SHOPIFY + "mug,Mug,,mug,1,5", SHOPIFY + "old,Old,,mug,1,5\nmug,Mug,,M2,2,5", {"mug": 1, "M2": 2}),
        (PLAIN, "name,price,sku\nCup,1,C\nTotal cups,1,\nPot,2,P", None),
        (PLAIN, ETSY + "Cup,1,USD,1,\nCup,2,USD,1,", None),
        (PLAIN, ETSY + "Mug,1,USD,2,NEW\nMug,3,USD,1,", None),
        (PLAIN, ETSY + "Mug,3,USD,1,NEW\nMug,1,USD,2,mug", {"mug": 1, "jug": 2, "NEW": 3}),
        (PLAIN, ETSY + "Mug!,3,USD,1,", None),
        (ETSY + "Mug,1,USD,1,M", ETSY + "Mug,1,USD,1,", None),
        (PLAIN, PLAIN + "Grand Total:,8,,", None),
        (PLAIN, PLAIN + "Razem,3,5,", None),
        (PLAIN, PLAIN + "Total of March,8,5,", None),
        (PLAIN, PLAIN + "Set,3,1,", {"mug": 1, "jug": 2, "set": 3}),
    ],
)
def test_a_changed_file_is_matched_or_refused(
    log: MemoryLog, run_import: Import, first: str, second: str, expected: dict[str, int] | None
) -> None:
    assert run_import("product", first).code == 0
    outcome = (0, expected) if expected else (2, prices(log))
    for _ in range(2):
        assert (run_import("product", second, "--update").code, prices(log)) == outcome


@pytest.mark.parametrize(
    ("first", "second", "is_refused"),
    [
        (SHOES, SHOES.replace("40,S", "40,"), True),
        (SHOES, SHOES.replace("40,S", "40,A"), True),
        (WOO.format("Mug"), WOO.format("Mug").replace("7", "8"), True),
        (PLAIN, ETSY + "Mug,1,USD,2,NEW", True),
        (PLAIN, ETSY + "Mug,1,USD,2,NEW\nMug,1,USD,2,mug", False),
    ],
)
def test_a_known_name_under_a_new_sku_is_refused(run_import: Import, first: str, second: str, is_refused: bool) -> None:
    run_import("product", first)
    done = run_import("product", second)
    assert (done.code, "sells this name" in done.err) == (4 if is_refused else 0, is_refused)
    assert run_import("product", second, "--keep-ids").code == 0


@pytest.mark.parametrize("repair", [c.WithdrawProduct("shoe-41"), c.AdjustStock("shoe-41", -5, "twin")])
def test_a_variant_that_is_on_sale_twice_is_refused_until_it_is_repaired(
    log: MemoryLog, run_import: Import, repair: c.Command
) -> None:
    run_import("product", SHOES)
    log.shop.do(c.PutProduct("S", "Shoe - 41", 200, "USD"))
    content = SHOPIFY + "shoe,Shoe,41,S,3,5"
    assert "S or shoe-41" in run_import("product", content, "--update").err
    log.shop.do(repair)
    assert (run_import("product", content, "--update").code, prices(log)) == (0, {"S": 3, "shoe-41": 2})


def test_a_withdrawn_variant_takes_its_new_sku(log: MemoryLog, run_import: Import) -> None:
    run_import("product", SHOES)
    log.shop.do(c.WithdrawProduct("shoe-41"))
    for _ in range(2):
        assert run_import("product", SHOES.replace("41,S", "41,OWN")).code == 0
        assert (prices(log)["OWN"], log.shop.product("shoe-41").is_withdrawn) == (2, True)
