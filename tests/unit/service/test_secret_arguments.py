"""Secret arguments reach neither the log nor the state. The tests plant random secrets, and search the bytes."""

import dataclasses
import enum
import hashlib
import json
import traceback
from datetime import date, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Annotated, Any, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest
from msgspec.msgpack import decode, encode

import replog
from replog import Secret
from replog.apply.deltas.delta import decompress
from replog.apply.deploys.versions import KEYED_FINGERPRINTS
from replog.apply.idempotency_table import CONFLICT_REPLY, encode_keyed
from replog.apply.submission_format import Commands, decode_submission
from replog.node.clients.queries import answer_query, resume_query
from replog.paxos.values import decode_value
from replog.service import idempotency
from replog.service.calls.method_lookup import method_of
from replog.service.calls.methods import decode_request
from replog.service.calls.secret_arguments import BLANK, is_blanked
from replog.service.tools.json import json_form
from replog.service.tools.json.cli_values import request_from_texts
from replog.sim import run_seed
from replog.testing import Sandbox
from tests.unit.apply.replica_pair import KEY, SESSION, Replicas, request


@dataclasses.dataclass(frozen=True)
class Data:
    label: str
    code: Secret[str]


@attrs.frozen
class Attrs:
    label: str
    code: Secret[str] | None = None


class Struct(msgspec.Struct, frozen=True):
    label: str
    code: Secret[bytes]


class Model(pydantic.BaseModel):
    label: str
    code: Secret[str] = pydantic.Field(min_length=8)
    other: pydantic.SecretStr | None = None


class Keyed(TypedDict):
    label: str
    code: NotRequired[Secret[str]]


class Named(NamedTuple):
    label: str
    code: Secret[str]


@dataclasses.dataclass(frozen=True)
class Form:
    label: str
    new_password: str
    inner: Form | None = None


@dataclasses.dataclass(frozen=True)
class Box[T]:
    item: T


class Colour(enum.Enum):
    RED = 1
    GREEN = 2


SHAPES = [
    (Secret[str], lambda secret, label: secret),
    (Secret[bytes], lambda secret, label: secret.encode()),
    (Secret[Any], lambda secret, label: {secret: [secret]}),
    (Secret[Form], lambda secret, label: Form(secret, secret)),
    (Secret[dict[str, str]], lambda secret, label: {secret: secret}),
    (Secret[int | str | None], lambda secret, label: secret),
    (Annotated[Secret[str], msgspec.Meta(min_length=3)], lambda secret, label: secret),
    (pydantic.SecretStr, lambda secret, label: pydantic.SecretStr(secret)),
    (pydantic.SecretBytes, lambda secret, label: pydantic.SecretBytes(secret.encode())),
    (Data, lambda secret, label: Data(label, secret)),
    (Attrs, lambda secret, label: Attrs(label, secret)),
    (Struct, lambda secret, label: Struct(label, secret.encode())),
    (Model, lambda secret, label: Model(label=label, code=secret, other=secret)),
    (Keyed, lambda secret, label: {"label": label, "code": secret}),
    (Named, lambda secret, label: Named(label, secret)),
    (Form, lambda secret, label: Form(label, secret, Form(label, secret))),
    (tuple[Box[str], Box[Secret[str]]], lambda secret, label: (Box(label), Box(secret))),
    (dict[str, str], lambda secret, label: {"label": label, "api_key": secret}),
    (Any, lambda secret, label: {"label": label, "login": {"Password": secret}}),
]
"""Each annotation, with a function that makes a value with a secret and, if it has room, an ordinary label."""


def random_case(random: Random, shape, depth: int):
    """Put one of ``SHAPES`` into random containers."""
    if not depth:
        return shape
    hint, make = random_case(random, shape, depth - 1)
    return random.choice(
        [
            (list[hint], lambda *texts: [make(*texts), make(*texts)]),
            (tuple[int, hint], lambda *texts: (7, make(*texts))),
            (dict[int, hint], lambda *texts: {7: make(*texts)}),
            (list[hint] | int | None, lambda *texts: [make(*texts)]),
        ]
    )


def service_of(hint):
    class Planted(replog.Service):
        @replog.command
        def take(self, value: hint, note: str, outcome: str) -> None:
            if outcome == "fail":
                raise KeyError(value)

    return Planted


class Empty(replog.Service):
    pass


def everything_stored(replicas: Replicas) -> bytes:
    """Return the log with its deltas uncompressed, and the states."""
    batches = list(map(decode_value, replicas.values))
    deltas = [decompress(batch.delta.data, batch.submissions) for batch in batches]
    records = [data for store in replicas.stores for pair in store.scan_records(b"") for data in pair]
    return b"".join([*replicas.values, *deltas, *records])


def logged(replicas: Replicas) -> bytes:
    return decode_submission(decode_value(replicas.values[-1]).submissions[-1]).payloads[-1]


@pytest.mark.parametrize("seed", range(len(SHAPES)))
def test_no_planted_secret_is_stored_and_all_else_is(seed):
    random = Random(seed)
    hint, make = random_case(random, SHAPES[seed], random.randrange(3))
    service = service_of(hint)
    secret, label, note, key = (random.randbytes(12).hex() for _ in range(4))
    value = make(secret, label)
    done, failing = (request(service.take, value, note, outcome) for outcome in ("return", "fail"))
    assert secret.encode() in done

    replicas = Replicas(service(), service())
    first = replicas.commands(done, failing, encode_keyed(done, key, ""))
    (replies,) = replicas.run(first)
    assert replies.failed == [1]
    assert replicas.run(first, leader=1)[0].replies == replies.replies  # a duplicate
    replicas.run(Commands(SESSION + 1, 1, 1, [done], KEY), Commands(SESSION, 99, 1, [done], KEY))  # neither runs
    assert replicas.appliers[0].digest == replicas.appliers[1].digest

    arguments = decode_request(logged(replicas)).arguments
    assert arguments["note"] == note
    assert (label in str(arguments)) == (label.encode() in done)
    method_of(service.take).structure(arguments)  # the blanks have the declared types

    name, arguments, *_ = decode(done)
    assert not replicas.submit(encode((name, arguments))).startswith(b"Type")  # a caller that lists no marks
    assert "TypeError" in replicas.submit(encode((name, arguments | {"value": [[[arguments["value"]]]], "x": 1})))
    assert "ValueError" in replicas.submit(done + b"\x00")
    unaware = Replicas(Empty())
    assert "has no method take" in unaware.submit(encode_keyed(done, key, ""))

    stored = everything_stored(replicas) + everything_stored(unaware)
    assert note.encode() in stored
    assert secret[:8].encode() not in stored
    assert secret[-8:].encode() not in stored
    assert key.encode() not in stored


@pytest.mark.parametrize(
    "values",
    [
        (4711, 2**70),
        (True, False),
        (1.5, 2.5),
        (Decimal("47.11"), Decimal(3)),
        (UUID(int=47), UUID(int=11)),
        (date(1984, 2, 3), date(1999, 9, 9)),
        (datetime(1984, 2, 3), datetime(1999, 9, 9)),
        (timedelta(days=47), timedelta(days=11)),
        (Colour.RED, Colour.GREEN),
    ],
)
def test_a_blank_has_the_type_and_nothing_of_the_value(values):
    cls = type(values[0])
    service = service_of(Secret[cls])
    replicas = Replicas(service())
    payloads = set()
    for value in values:
        assert replicas.call(service.take, value, "", "") is None
        payloads.add(logged(replicas))
    (payload,) = payloads
    method_of(service.take).structure(arguments := decode_request(payload).arguments)
    assert type(arguments["value"]) is cls


class Wrong(replog.Rejected):
    pass


class Logins(replog.Service):
    hashes = replog.Table[str, bytes]()

    @replog.command
    def sign_up(self, name: str, password: str, plan: str = "free") -> int:
        self.hashes[name] = hashlib.sha256(password.encode()).digest()
        return len(self.hashes)

    @replog.command
    def fail(self, how: str, password: str) -> None:
        if how == "int":
            int(password)
        shown = {"cut": password[:9], "upper": password.upper(), "bytes": password.encode(), "whole": password}
        raise ValueError(f"cannot use {shown[how]} here")

    @replog.query
    def look_up(self, password: str) -> None:
        raise KeyError(password)

    @replog.command
    def refuse(self, name: str, password: str, is_quoting: bool) -> None:
        error = Wrong(f"{password!r} is wrong" if is_quoting else "wrong password", name)
        error.given = [Form(name, password), password.encode()] if is_quoting else None
        raise error

    @replog.command
    def reveal(self, value: pydantic.SecretStr) -> str:
        return value.get_secret_value()

    @replog.command
    def check(self, pin: Annotated[Secret[str], msgspec.Meta(pattern="^[0-9]+$")], forms: list[Form]) -> None: ...

    @replog.command
    def note(self, password_hash: str, token: str, is_secret: bool, secret: Colour, secretary: str) -> None: ...


@pytest.mark.parametrize("name", ["password", "old_passwd", "password2", "client_secret", "apiKey", "refresh_token"])
def test_an_unknown_methods_text_is_secret_by_its_name(name):
    replicas = Replicas(Empty())
    replicas.submit(encode(("log_in", {"user": "ann", name: "horse-battery"})))
    assert decode_request(logged(replicas)).arguments == {"user": "ann", name: BLANK}


@pytest.mark.parametrize("hint", [list[str], list[str] | None, list[str | None]])
def test_a_secret_name_covers_the_texts_in_a_container(hint):
    class Reset(replog.Service):
        @replog.command
        def reset(self, passwords: hint) -> None: ...

    replicas = Replicas(Reset())
    replicas.submit(request(Reset.reset, ["horse-battery"]))
    assert decode_request(logged(replicas)).arguments == {"passwords": [BLANK]}


def test_similar_names_stay_in_the_log():
    replicas = Replicas(Logins())
    payload = encode_keyed(request(Logins.note, "a", "b", True, Colour.GREEN, "my password"), "key", "")
    replicas.submit(payload)
    assert logged(replicas) == payload
    assert not is_blanked(payload)


@pytest.mark.parametrize("how", ["int", "cut", "upper", "bytes", "whole"])
@pytest.mark.parametrize("password", ["horse-zebra", "zebra\n'\"horse\\é", "horse-zebra" * 200, "zebra"])
def test_an_error_text_keeps_all_but_the_secret(how, password):
    if (how, password) in (("upper", "zebra"), ("cut", "zebra\n'\"horse\\é")):
        password += "-horse"
    replicas = Replicas(Logins())
    text = replicas.call(Logins.fail, how, password)
    assert text.startswith("ValueError: invalid literal" if how == "int" else "ValueError: cannot use ")
    assert "***" in text
    stored = everything_stored(replicas).lower()
    assert b"horse" not in stored
    assert b"zebra" not in stored


def test_a_querys_error_lacks_the_secret():
    sandbox = Sandbox(Logins())
    asked = request(Logins.look_up, "horse-zebra")
    with pytest.raises(replog.CommandFailed) as caught:
        sandbox.query(asked)
    assert caught.value.text == "KeyError: '***'"
    applier = sandbox._applier
    applier.queries.long.begin(1, asked)
    assert answer_query(applier, asked) == resume_query(applier, 1, asked) == (b"KeyError: '***'", True)


def test_a_rejection_loses_the_secret_that_it_quotes():
    replicas = Replicas(Logins())
    reply = replicas.submit(encode_keyed(request(Logins.refuse, "ann", "horse-zebra", True), "key", ""))
    with pytest.raises(Wrong) as caught:
        method_of(Logins.refuse).decode_reply(reply)
    assert caught.value.args == ("'***' is wrong", "ann")
    assert caught.value.given == [Form("ann", "***"), BLANK.encode()]
    assert b"zebra" not in everything_stored(replicas)


@pytest.mark.parametrize("password", ["wrong", "password", "admin", "tuple", "str", "given", "o"])
def test_a_rejection_stays_whole_if_the_password_is_one_of_its_words(password):
    with pytest.raises(Wrong) as caught:
        Sandbox(Logins()).call(Logins.refuse, "admin", password, False)
    assert caught.value.args == ("wrong password", "admin")
    assert caught.value.given is None


@pytest.mark.parametrize("kind", ["constraint", "type"])
def test_a_callers_error_does_not_show_the_secret(kind):
    secret = "horse-" + "zebra"
    arguments = (secret, []) if kind == "constraint" else ("1", [Form("ann", 47114711.5)])
    with pytest.raises((ValueError, TypeError), match=r"\*\*\*") as caught:
        request(Logins.check, *arguments)
    shown = "".join(traceback.format_exception(caught.value))
    assert secret not in shown
    assert "4711" not in shown


def sign_up(replicas: Replicas, key: str, *arguments: str, leader: int = 0) -> bytes:
    return replicas.submit(encode_keyed(request(Logins.sign_up, *arguments), key, ""), leader=leader)


@pytest.mark.parametrize("is_record_of_0_14", [False, True])
def test_a_key_repeats_its_call_and_refuses_another_password(monkeypatch, is_record_of_0_14):
    replicas = Replicas(Logins(), Logins())
    with monkeypatch.context() as patch:
        patch.setattr(idempotency, "KEYED_FINGERPRINTS", KEYED_FINGERPRINTS + is_record_of_0_14)
        first = sign_up(replicas, "key", "ann", "horse-zebra")
    replicas.call(Logins.sign_up, "bob", "other")
    assert sign_up(replicas, "key", "ann", "horse-zebra", leader=1) == first
    assert sign_up(replicas, "key", "ann", "horse-zebra", "free") == first
    assert sign_up(replicas, "key", "ann", "horse-zebrb", leader=1) == CONFLICT_REPLY


def test_the_hashes_of_a_secret_depend_on_the_key():
    replicas = Replicas(Logins())
    for key in ("one", "two"):
        sign_up(replicas, key, "ann", "horse-zebra")
    one, two = (decode(decode(data)[2]) for _, data in replicas.stores[0].scan_records(b"idempotency/call/"))
    assert one[0] != two[0]
    assert one[2]["password"] != two[2]["password"]


class Vault(replog.Service):
    sizes = replog.Table[str, int]()

    @replog.command
    def put(self, name: str, password: str, pin: Secret[int], seed: pydantic.SecretStr) -> None:
        if pin == 3:
            raise Wrong(password)
        self.sizes[name] = len(seed.get_secret_value())


@dataclasses.dataclass(frozen=True)
class OldCard:
    number: str


@dataclasses.dataclass(frozen=True)
class Card:
    number: Secret[str]
    holder: str


class Cards(replog.Service, version=2, min_version=1):
    cards = replog.Table[int, Card]()
    cards.migrate(to=2, old=OldCard, up=lambda old: Card(old.number, ""), down=lambda card: OldCard(card.number))

    @replog.command
    def verify(self, card: Card) -> int:
        return len(card.number)


def test_a_mark_also_holds_for_the_callers_of_an_earlier_version():
    replicas = Replicas(Cards())
    assert decode(replicas.submit(encode(("verify", {"card": {"number": "4111-1111"}}, 1, 1)))) == [0, 9]
    assert b"4111" not in everything_stored(replicas)


def test_a_new_callers_mark_holds_on_a_leader_without_it():
    replicas = Replicas(service_of(str)())
    assert replicas.call(service_of(Secret[str]).take, "horse-zebra", "", "") is None
    assert b"zebra" not in everything_stored(replicas)


def test_pydantics_secret_comes_from_a_program_a_command_line_and_json():
    method = method_of(Logins.reveal)
    text = '"[1]"'
    payloads = [
        request(Logins.reveal, pydantic.SecretStr(text)),
        request(Logins.reveal, text),
        request_from_texts(method, {"value": text}),
        encode(("reveal", json_form.encode_arguments(method, {"value": text}))),
    ]
    replicas = Replicas(Logins())
    assert [decode(replicas.submit(payload))[1] for payload in payloads] == [text] * 4


@pytest.mark.parametrize(
    ("method", "count"), [(Logins.sign_up, 1), (Logins.reveal, 1), (Logins.check, 2), (Logins.note, 0)]
)
def test_the_json_schema_of_a_secret_has_the_format_password(method, count):
    schemas = json_form.Schemas()
    arguments = schemas.of_arguments(method_of(method))
    assert json.dumps([arguments, schemas.definitions]).count('"format": "password"') == count


@pytest.mark.slow
def test_the_simulator_accepts_a_log_without_the_secrets():
    result = run_seed(2, state_machine=f"{__name__}:Vault")
    assert (result.violation, result.commands_applied > 0) == (None, True)
