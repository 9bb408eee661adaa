"""The one-line and JSON forms of a log slot."""

import msgspec

from replog.apply.submission_format import Commands, OpenSession
from replog.cli.views.entry_view import PREVIEW_CHARACTERS, entry_fields, entry_line, preview
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Member, Membership
from replog.paxos.values import NO_OP, Batch, encode_value

TIME_MS = 1_700_000_000_120


def batch(*submissions: bytes) -> bytes:
    return encode_value(Batch(TIME_MS, list(submissions)))


def commands(*payloads: bytes) -> bytes:
    return msgspec.msgpack.encode(Commands(7, 1, 1, list(payloads), bytes(16)))


def test_a_batch_line_shows_log_time_count_and_first_command() -> None:
    """A batch's line shows the log time, the number of commands and a preview of the first one."""
    value = batch(commands(b"put a=1", b"put b=2"))
    assert entry_line(1204311, value) == (
        f"  1,204,311  2023-11-14T22:13:20.120Z  batch       2 commands, {len(value)} bytes  put a=1"
    )


def test_no_op_and_membership_slots_have_their_own_formats() -> None:
    """No-op and membership slots each have their own line format."""
    assert entry_line(2, NO_OP).split() == ["2", "-", "no-op"]
    membership = encode_value(Membership(version=3, voters=(NodeId(1), NodeId(2), NodeId(3))))
    assert "membership  version 3: n1, n2, n3" in entry_line(3, membership)


def test_a_membership_slot_shows_witnesses_learners_and_addresses() -> None:
    """Text and JSON show witnesses, learners and addresses, so that an operator can spot an unexpected member.

    Learners matter too, because they receive the whole state.
    """
    one, two, four = map(NodeId, (1, 2, 4))
    told = (Member(two, is_witness=True), Member(four, "10.9.9.9:7101"))
    value = encode_value(
        Membership(version=3, voters=(one, two), learners=(four,), next_node=NodeId(5), described=told)
    )
    assert "version 3: n1, n2 (witness), n4 (learner) at 10.9.9.9:7101" in entry_line(3, value)
    fields = entry_fields(3, value)
    assert (fields["version"], fields["voters"], fields["learners"]) == (3, ["n1", "n2"], ["n4"])
    assert (fields["witnesses"], fields["addresses"]) == (["n2"], {"n4": "10.9.9.9:7101"})


def test_opening_a_session_and_malformed_bytes_are_shown() -> None:
    """A batch with an undecodable submission is still printed, with that submission marked as malformed."""
    value = batch(msgspec.msgpack.encode(OpenSession(bytes(16))), b"\xc1")
    assert "malformed, open session" in entry_line(5, value)


def test_an_undecodable_slot_is_shown_as_malformed() -> None:
    """A slot that cannot be decoded is shown as malformed instead of raising an error. Replicas skip it too."""
    assert "malformed" in entry_line(5, b"\xc1")
    assert entry_fields(5, b"\x93\x01")["kind"] == "malformed"


def test_json_contains_the_complete_payloads() -> None:
    """The JSON form has the sequence number and the complete payloads, without truncation."""
    payload = b"x" * 500
    fields = entry_fields(9, batch(commands(payload, b"\x00")))
    assert (fields["slot"], fields["kind"], fields["time_ms"]) == (9, "batch", TIME_MS)
    assert fields["submissions"][0]["first_sequence"] == 1
    assert fields["submissions"][0]["payloads"] == [payload, b"\x00"]


def test_a_preview_shows_binary_data_in_hex_and_is_truncated() -> None:
    """Control characters and binary data are shown in hex, and a long preview is truncated."""
    assert preview(b"two\nlines") == b"two\nlines".hex()
    assert preview(b"\xff\x00") == "ff00"
    assert len(preview(b"long " * 100)) == PREVIEW_CHARACTERS


def test_a_service_call_is_previewed_by_name() -> None:
    """A service call is shown by name, so that an operator can find it in the log. Other MessagePack stays hex."""
    assert preview(msgspec.msgpack.encode(["free", {"seat": "1A", "count": 2}])) == 'free seat="1A" count=2'
    assert preview(msgspec.msgpack.encode(["free", {"seat": b"\xff"}, 1, 1])) == 'free seat="0xff"'
    assert preview(msgspec.msgpack.encode(["free", 2])) == "92a46672656502"
