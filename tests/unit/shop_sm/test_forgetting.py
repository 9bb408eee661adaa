"""Forgetting a customer removes the personal data, and keeps the books."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from shop_sm import ShopClient
from shop_sm import commands as c
from shop_sm import queries as q
from shop_sm import results as r
from shop_sm.model import keys
from shop_sm.model.validation import WAS_FORGOTTEN
from shop_sm.order_status import Status

from .conftest import Shop
from .memory_log import MemoryLog
from .shop_under_test import ShopUnderTest, stocked_shop
from .test_version_2 import HASH, OLD
from .test_version_4 import activate, migrate_one_step, rows

TEA = [c.Wanted("tea", 1)]
NAME, ADDRESS = "Secret Name", "1 Secret Street"
IMPORTED = replace(OLD, customer="bea", ship_to=ADDRESS)
CHECK_OUT = c.CheckOut("web", "bea", TEA, ship_to=ADDRESS)


def shop_with_bea() -> ShopUnderTest:
    """Return a shop in which bea has an order in each status, and bea2 has data under neighbouring keys."""
    shop = stocked_shop(version=4)
    for customer, name in (("bea", NAME), ("bea2", "Other")):
        shop.do(c.Batch([c.SignUp(customer, name, HASH), c.SetCart(customer, "tea", 1)]))
        for key in "abcd":  # the cached refusal quotes the name
            shop.do(c.Once(customer, key, bytes(16), c.RegisterCustomer(customer, "x")))
    shop.do(c.Batch([replace(IMPORTED, order=status.name, status=status) for status in Status]))
    shop.do(c.Batch([CHECK_OUT, c.CancelOrder("web"), c.PlaceOrder("plain", "bea", TEA)]))
    shop.do(replace(OLD, customer="bea2", ship_to="2 Other Street"))
    return shop


def secrets(shop: ShopUnderTest) -> list[bytes]:
    return [key for key, value in rows(shop).items() if b"secret" in (key + value).lower()]


@pytest.mark.parametrize("per_command", [1, 3, 100])
async def test_only_orders_that_are_to_be_shipped_keep_personal_data(
    per_command: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shop_sm.handlers.erasure.ERASED_PER_COMMAND_MAX", per_command)
    shop = shop_with_bea()
    client, totals = ShopClient(log := MemoryLog(shop)), shop.totals()
    others = {key: value for key, value in rows(shop).items() if b"bea2" in key + value}
    assert await client.forget_customer("bea") == r.CustomerForgotten("bea", 7, 2)
    assert log.submitted == 14 // per_command + 1
    assert (secrets(shop), shop.totals(), shop.violations()) == ([b"oPAID", b"oPLACED"], totals, [])
    assert others.items() <= rows(shop).items()

    for command in (c.ShipOrder("PAID"), c.CancelOrder("PLACED"), c.RefundOrder("REFUND_DUE")):
        assert isinstance(shop.do(command), r.OrderAdvanced)
    assert await client.forget_customer("bea") == r.CustomerForgotten("bea", 0, 0)
    assert (secrets(shop), shop.violations()) == ([], [])


async def test_a_repeat_finishes_an_interrupted_run_and_emits_no_second_event(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shop_sm.handlers.erasure.ERASED_PER_COMMAND_MAX", 2)
    shop = shop_with_bea()
    shop.do(c.Batch([c.OpenFeed(), c.ForgetCustomer("bea"), c.ForgetCustomer("bea", b"\xff" * 1_000)]))
    assert shop.violations() == []
    assert await ShopClient(MemoryLog(shop)).forget_customer("bea") == r.CustomerForgotten("bea", 7, 2)
    assert [event.kind for event in shop.ask(q.EventsQuery()).events] == ["customer.forgotten"]


def test_the_id_cannot_be_used_again_but_the_name_can() -> None:
    shop = shop_with_bea()
    placed = shop.do(CHECK_OUT)
    shop.do(c.ForgetCustomer("bea"))
    for command in (
        c.SignUp("bea", NAME, HASH),
        c.RegisterCustomer("bea", NAME),
        c.SetCart("bea", "tea", 1),
        c.PlaceOrder("new", "bea", TEA),
        replace(CHECK_OUT, order="new"),
    ):
        assert shop.do(command) == WAS_FORGOTTEN
    assert shop.do(c.ChangeLogin("bea", HASH)) == r.UnknownCustomer("bea")
    assert shop.do(CHECK_OUT) == placed
    assert shop.do(c.SignUp("bea3", NAME, HASH)) == r.CustomerRegistered("bea3")
    shop.do(c.ForgetCustomer("bea"))
    assert shop.ask(q.LoginQuery(name=NAME.upper())).customer == "bea3"


@pytest.mark.parametrize("status", list(Status))
def test_an_import_brings_no_address_back(status: Status) -> None:
    shop, order = shop_with_bea(), replace(IMPORTED, order=status.name, status=status)
    shop.do(c.ForgetCustomer("bea"))
    for command in (order, replace(order, order="new"), c.ReplaceOrder(replace(order, tax_minor=1))):
        assert isinstance(shop.do(command), r.OrderImported)
    assert (secrets(shop), shop.violations()) == ([b"oPAID", b"oPLACED"], [])


@pytest.mark.parametrize(("forgotten", "other"), [("Eve", "EVE"), ("EVE", "Eve")])
def test_an_old_login_in_another_letter_case_stays(forgotten: str, other: str) -> None:
    shop = stocked_shop(version=1)
    shop.do(c.Batch([c.SignUp(name, name, HASH) for name in (forgotten, other)]))
    activate(shop, 4)
    migrate_one_step(shop)
    entries = {key: value for key, value in rows(shop, keys.LOGIN_NAME).items() if value == other.encode()}
    shop.do(c.ForgetCustomer(forgotten))
    assert (rows(shop, keys.LOGIN_NAME), shop.ask(q.LoginQuery(name=other)).customer) == (entries, other)


@pytest.mark.parametrize("key", [b"wbea", b"bbea", b"n" + NAME.encode(), b"l" + NAME.lower().encode()])
def test_a_record_that_outlives_its_customer_is_a_violation(key: bytes) -> None:
    shop = shop_with_bea()
    value = rows(shop)[key]
    shop.do(c.ForgetCustomer("bea"))
    shop.store.write({key: value})
    assert shop.violations()


@pytest.mark.slow
def test_the_command_says_what_remains(shop: Shop, log: MemoryLog) -> None:
    assert shop("customer", "forget", "bea", "--json").fields["result"] == "NeedsUpgrade"
    assert shop("customer", "forget", "bea", "--endpoints", "127.0.0.1:9").err.count("--endpoints 127.0.0.1:9`") == 1
    log.shop = shop_with_bea()
    log.shop.do(replace(OLD, order="#2"))
    for unknown in (NAME, "", "x" * 600):
        assert shop("customer", "forget", unknown).code == 4
    done = shop("customer", "forget", "bea")
    assert (done.code, "7 orders" in done.out, "2 orders keep" in done.err, "email" in done.err) == (
        0,
        True,
        True,
        False,
    )
    assert ("ID bea stays" in done.err, "compact --erase" in done.err) == (True, True)
    assert shop("customer", "forget", "bea", "--json").fields["addresses_kept"] == 2
    assert "forgotten" in shop("customer", "show", "bea").out
    assert keys.FORGOTTEN_PREFIX in shop("customer", "forget", OLD.customer).err


@pytest.mark.slow
def test_a_grown_file_loads_after_a_customer_of_it_is_forgotten(shop: Shop, log: MemoryLog, tmp_path: Path) -> None:
    log.shop, file = ShopUnderTest(version=4), tmp_path / "sales.txt"
    for count in (1, 2):
        file.write_text("00001 0001 19970101 1 11.77\n" * count)
        assert shop("load", file).code == 0
        assert shop("customer", "forget", min(rows(log.shop, keys.CUSTOMER))[1:].decode()).code == 0


@pytest.mark.parametrize(
    ("order", "status"), [("DELIVERED", Status.PAID), ("PAID", Status.SHIPPED), ("of-ann", Status.PAID)]
)
def test_a_correction_keeps_only_an_address_that_is_stored_and_still_needed(order: str, status: Status) -> None:
    shop = shop_with_bea()
    shop.do(c.Batch([replace(IMPORTED, order="of-ann", customer="ann"), c.ForgetCustomer("bea")]))
    assert shop.do(c.ReplaceOrder(replace(IMPORTED, order=order, status=status))) == r.OrderImported(order)
    assert shop.ask(q.OrderQuery(order)).ship_to == ""


def test_a_missing_address_is_a_difference_while_the_customer_is_not_forgotten() -> None:
    assert shop_with_bea().do(replace(CHECK_OUT, order="plain")) == r.OrderDiffers("plain")


@pytest.mark.slow
@pytest.mark.parametrize("spelling", ["Bo.Smith@Example.com", "Bo Smith", "bo.o'neil@example.com"])
def test_the_commands_name_the_other_record_of_a_person(
    shop: Shop, log: MemoryLog, tmp_path: Path, spelling: str
) -> None:
    log.shop, file = ShopUnderTest(version=4), tmp_path / "orders.csv"
    file.write_text(f"order,date,customer,sku,quantity,price,ship_to\nA,2024-01-15,{spelling},mug,1,9,{ADDRESS}\n")
    shop("order", "import", file, "--currency=USD")
    imported = log.shop.ask(q.OrderQuery("A")).customer
    assert imported in shop("customer", "show", "--name", spelling).err
    log.shop.do(c.SignUp("c-7", spelling, HASH))
    for words in (["forget"], ["password", "--password-file", file]):
        done = shop("customer", *words, spelling)
        assert (done.code, imported in done.err, "c-7" in done.err, "register" in done.err) == (4, True, True, False)
    assert imported in shop("customer", "forget", "c-7").err
    assert log.shop.ask(q.OrderQuery("A")).ship_to == ADDRESS
    assert "same person" not in shop("customer", "forget", imported).err
