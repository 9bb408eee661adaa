"""The test payment provider keeps its contract, so that other tests can detect lost payments with it."""

import json
import resource
from contextlib import nullcontext
from pathlib import Path

import anyio
import pytest

from shop_sm.limits import DAY_MINOR_MAX, IDENTIFIER_CHARS_MAX
from shop_sm.model.validation import is_identifier
from shop_sm.web.services import payments
from shop_sm.web.services.json_lines import append_line, open_lines
from shop_sm.web.services.payments import ATTEMPT_CHARS_MAX, PaymentRefused, TestProvider, reference_of

CARD = "4242 4242 4242 4242"


async def test_another_process_cannot_authorise_or_capture_a_released_payment(tmp_path: Path) -> None:
    """Another process that shares the ledger neither authorises nor captures a released payment."""
    one, other = TestProvider(tmp_path / "ledger"), TestProvider(tmp_path / "ledger")
    assert not await one.authorise("o-1~1", 100, "EUR", CARD)
    await one.release("o-1~1")
    assert "was cancelled" in await other.authorise("o-1~1", 100, "EUR", CARD)
    with pytest.raises(PaymentRefused):
        await other.capture("o-1~1")
    await other.release("o-1~1")
    steps = [json.loads(line)["what"] for line in (tmp_path / "ledger").read_text().splitlines()]
    assert steps == ["authorised", "released"]


@pytest.mark.slow
@pytest.mark.parametrize("step", ["captured", "released"])
async def test_two_processes_settle_a_payment_only_once(tmp_path: Path, step: str) -> None:
    """When two processes settle one payment at once, the second waits for the ledger lock and then adds nothing."""
    ledger = tmp_path / "ledger"
    other = TestProvider(ledger)

    async def capture() -> None:
        with pytest.raises(PaymentRefused) if step == "released" else nullcontext():
            await other.capture("o-1~1")

    async with anyio.create_task_group() as tasks, open_lines(ledger) as file:
        tasks.start_soon(capture)
        await anyio.sleep(0.1)
        append_line(file, {"what": step, "reference": "o-1~1"})
    assert [json.loads(line)["what"] for line in ledger.read_text().splitlines()] == [step]


@pytest.mark.slow
async def test_the_provider_times_out_on_a_locked_ledger(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If a backup or a stopped process holds the ledger's ``flock``, the provider times out instead of hanging."""
    monkeypatch.setattr(payments, "LEDGER_WITHIN_S", 0.1)
    ledger = tmp_path / "ledger"
    provider = TestProvider(ledger)
    with anyio.fail_after(5):
        async with open_lines(ledger):
            with pytest.raises(TimeoutError):
                await provider.authorise("o-1~1", 100, "EUR", CARD)
    assert not await provider.authorise("o-1~1", 100, "EUR", CARD)


@pytest.mark.slow
@pytest.mark.parametrize("torn", [b'{"what": "captured", "refer', b'{"what": 1', b"7", b"[]\n", b"\xff\n"])
async def test_the_entry_after_a_torn_ledger_line_starts_on_a_new_line(
    tmp_path: Path, torn: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    """After a torn ledger line, as from a full disk or power loss, the next entry starts on a new line.

    Each process logs the torn line once.
    """
    ledger = tmp_path / "ledger"
    one, other = TestProvider(ledger), TestProvider(ledger)
    assert not await one.authorise("o-1~1", 100, "EUR", CARD)
    with ledger.open("ab") as file:
        file.write(torn)
    for _ in range(2):
        await other.release("o-1~1")
        assert "was cancelled" in await one.authorise("o-1~1", 100, "EUR", CARD)
    assert len(caplog.messages) == 2, "one of each process"


async def test_a_capture_with_a_torn_ledger_entry_fails_and_can_be_retried(tmp_path: Path) -> None:
    """A capture whose ledger entry was only partly written fails. After retries, the ledger has one complete entry."""
    ledger = tmp_path / "ledger"
    provider = TestProvider(ledger)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10, limits[1]))
    try:
        with pytest.raises(OSError, match="too large"):
            await provider.capture("o-1~1")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    for _ in range(2):
        await provider.capture("o-1~1")
    torn, whole = ledger.read_text().splitlines()
    assert (len(torn), json.loads(whole)["what"]) == (10, "captured")


async def test_the_test_card_that_times_out_succeeds_on_retry() -> None:
    """The test card that times out succeeds on a retry, even if the provider has no ledger file."""
    provider = TestProvider()
    with pytest.raises(TimeoutError):
        await provider.authorise("o-1~1", 100, "EUR", "4000000000000119")
    assert not await provider.authorise("o-1~1", 100, "EUR", "4000000000000119")


@pytest.mark.parametrize("length", range(1, IDENTIFIER_CHARS_MAX + 1))
def test_payment_references_are_valid_and_distinct(length: int) -> None:
    """Payment references are valid and distinct for any order id length, attempt length and amount."""
    order, attempt = "o" * length, "a" * ATTEMPT_CHARS_MAX
    references = {reference_of(order, attempt, DAY_MINOR_MAX), reference_of(order, attempt, 1)}
    references |= {reference_of(order, "b", 1), reference_of(order[1:] + "p", "b", 1)}
    assert len(references) == 4
    assert all(map(is_identifier, references))
