"""Every decoder of untrusted bytes returns a value or its own error. ``make fuzz-decoders`` is the long run."""

import os

import pytest

from replog.paxos.values import MalformedValue, decode_value

from .decoders import Decoder, decoders, feed

INPUTS = int(os.environ.get("FUZZ_EXAMPLES", "20")) * 1_000


@pytest.mark.slow
@pytest.mark.parametrize("decoder", list(decoders()), ids=lambda decoder: decoder.name)
def test_fuzzed_input_raises_only_expected_errors(decoder: Decoder) -> None:
    """Twenty thousand inputs; and some of them are sound, else nothing would have been decoded."""
    assert feed(decoder, INPUTS, seed=1) > 0


def test_the_fuzzer_reports_the_failing_input() -> None:
    """So that whoever sees it fail has them at once."""
    broken = Decoder("broken", lambda data: data.decode(), (), [b"text"])
    with pytest.raises(AssertionError, match=r"broken: UnicodeDecodeError on the input [0-9a-f]+"):
        feed(broken, 1_000, seed=1)


def test_a_member_address_with_invalid_utf8_is_malformed() -> None:
    """Found by the long run: every replica would have ended at a slot that holds it."""
    with pytest.raises(MalformedValue):
        decode_value(
            bytes.fromhex(
                "960202920102910405929301ad31302e30f1302e313a37313031c4009304ae5b666430303a3a345d3a37313031c41010111213"
                "1415161718191a1b1cb91d1e1f"
            )
        )
