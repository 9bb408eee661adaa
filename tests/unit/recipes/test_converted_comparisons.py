"""A migration does not change what ``KV.get`` finds, or what ``compare_and_set`` matches."""

from datetime import UTC, datetime, timedelta
from itertools import product
from zoneinfo import ZoneInfo

import pytest

import replog
from replog.recipes import KV
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import finalize, unfinalized

(ValueT,) = KV.__type_params__
BERLIN = ZoneInfo("Europe/Berlin")
REPEATED = [datetime(2030, 10, 27, hour, 30, tzinfo=UTC) for hour in (0, 1)]
CHANGES = {
    "to None": (int, int | None, lambda old: old or None, lambda new: new or 0, [0, 1]),
    "from None": (int | None, int, lambda old: old or 0, lambda new: new or None, [None, 1]),
    "zone": (datetime, datetime, lambda old: old.astimezone(BERLIN), lambda new: new.astimezone(UTC), REPEATED),
}


def services(change, has_previous=False, recipe=KV):
    old, new, up, down, _ = CHANGES[change]

    class Old(replog.Service):
        kv = KV[old]()

    class New(replog.Service, version=2, previous=Old if has_previous else None):
        kv = recipe[new]()
        kv.migrate(to=2, old=old, up=up, down=down)

    return Old, New


@pytest.mark.slow
@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("has_previous", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_both_clients_agree_with_a_dict(change, has_previous, version):
    (old, new), (_, _, up, _, values) = services(change, has_previous), CHANGES[change]
    call = Sandbox(new(), version=version).call
    for kv, own in ((old.kv, [*values, None]), (new.kv, [*map(up, values), None])):
        for stored, expected in product(range(3), repeat=2):  # 2 stands for a missing key
            call(*((kv.delete, "a") if stored == 2 else (kv.put, "a", own[stored])))
            assert str(call(kv.get, "a")) == str(own[stored])
            if (change, kv, version, expected) == ("from None", new.kv, 1, 0):
                with pytest.raises(replog.CommandFailed):  # the old code cannot expect a stored None
                    call(kv.compare_and_set, "a", own[expected], own[1])
            else:
                matching = 2 if own[expected] is None else expected
                assert call(kv.compare_and_set, "a", own[expected], own[1]) == (stored == matching)


def test_an_old_client_can_replace_a_time_in_a_repeated_hour():
    old, new = services("zone")
    (sandbox := Sandbox(new())).call(old.kv.put, "a", REPEATED[0])
    assert sandbox.call(old.kv.compare_and_set, "a", REPEATED[0], datetime(2031, 1, 1, tzinfo=UTC))


def test_cluster_version_13_keeps_its_result():
    old, new = services("to None")
    sandbox = unfinalized(old(), 13)
    sandbox.upgrade(new())
    assert sandbox.call(old.kv.compare_and_set, "a", 0, 1)
    finalize(sandbox, 14)
    assert not sandbox.call(old.kv.compare_and_set, "b", 0, 1)


def test_an_override_is_not_told_to_expect_a_missing_key():
    class Own(KV[ValueT]):
        def compare_and_set(self, key: str, expected: ValueT | None, value: ValueT) -> bool:
            return super().compare_and_set(key, expected, value)

    old, new = services("to None", recipe=Own)
    with pytest.raises(replog.CommandFailed, match="missing key"):
        Sandbox(new()).call(old.kv.compare_and_set, "a", 0, 1)


def test_cancel_finds_an_old_timer_whose_value_is_in_a_repeated_hour():
    class Timed(KV[ValueT]):
        @replog.command
        def put_later(self, value: ValueT) -> None:
            self.after(timedelta(hours=1), self.put, "a", value)

        @replog.command
        def cancel_put(self, value: ValueT) -> None:
            self.cancel(self.put, "a", value)

    class App(replog.Service, version=2):
        kv = Timed[datetime]()
        kv.migrate(to=2, old=float, up=lambda old: datetime.fromtimestamp(old, BERLIN), down=datetime.timestamp)

    class Old(replog.Service):
        kv = Timed[float]()

    (sandbox := Sandbox(Old())).call(Old.kv.put_later, REPEATED[0].timestamp())
    sandbox.upgrade(App())
    sandbox.call(App.kv.cancel_put, REPEATED[0])
    sandbox.advance(timedelta(hours=2))
    assert sandbox.rows(App.kv) == {}
