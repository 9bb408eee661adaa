"""Each entry into the application's code has the time limit, and a call that has run away is refused (S2, S4).

These tests need no clock: ``overrun`` does at once what the watchdog does at the limit.
"""

from datetime import timedelta
from itertools import count

import pytest

import replog
from replog.apply.applier import Applier
from replog.apply.execution.busy_marker import BusyMarker
from replog.apply.execution.incidents import Ending
from replog.apply.execution.running_call import CallRefused, TimeLimitExceeded
from replog.apply.idempotency_table import encode_keyed
from replog.apply.submission_format import BeginActivation, Tick
from replog.errors import ConfigError
from replog.node.clients.queries import answer_query, resume_query
from replog.process.call_clock import BEGAN, MARK
from replog.service.calls.call_identity import identifier
from replog.service.values.value_codecs import pack
from tests.unit.apply.replica_pair import Replicas, request

OVERRUN = "TimeLimitExceeded: too slow"
REFUSED = "CallRefused: too slow. The nodes refuse the same call for another "


class Script:
    """Says where the application overruns, and records where it has run."""

    call = None
    places = frozenset()
    ending = Ending.OVERRUN
    runs = count(1)
    visited = None


def overrun(place):
    call = Script.call
    Script.visited.append(place)
    if place in Script.places:
        assert call.note[BEGAN], f"{place} runs without a time limit"
        call.overdue = "too slow"
        call.incidents.add(call.note[MARK], next(Script.runs), Script.ending, call.caller, call.overdue)


def indexed(number):
    overrun("index")
    return number


class App(replog.Service):
    rows = replog.Table[int, int]()
    by_value = rows.index(indexed)

    @replog.command
    def work(self, place: str) -> int:
        self.rows[len(self.rows)] = 0
        overrun(place)
        return len(self.rows)

    @replog.command
    def later(self, place: str) -> None:
        self.after(timedelta(0), self.work, place)

    @replog.command
    def fill(self) -> None:
        self.rows.update(dict.fromkeys(range(100), 0))

    @replog.query
    def look(self, place: str) -> int:
        overrun(place)
        return len(self.rows)

    @replog.query
    def scan(self, place: str) -> int:
        try:
            for key in range(100):
                self.rows.get(key)
        finally:
            overrun(place)
        return 1


def up(number):
    overrun("up")
    return str(number)


class Converted(App, version=2, previous=App):
    rows = replog.Table[int, str]()
    rows.migrate(to=2, old=int, up=up)
    by_value = rows.index(len)


@pytest.fixture(autouse=True)
def script(monkeypatch):
    for name in ("call", "places", "ending"):
        monkeypatch.setattr(Script, name, getattr(Script, name))
    monkeypatch.setattr(Script, "visited", [])


def started(machine, *places):
    replicas = Replicas(machine)
    Script.call = replicas.busy_marker.call
    replicas.submit(request(App.fill))
    Script.places = set(places)
    return replicas


def keyed(key, place="bad"):
    return encode_keyed(request(App.work, place), key, "")


def test_an_overdue_command_fails_although_it_returns_and_only_its_repeat_is_refused():
    replicas = started(App(), "bad")
    assert replicas.call(App.work, "bad") == OVERRUN
    assert replicas.call(App.work, "bad").startswith(REFUSED)
    assert Script.visited.count("bad") == 1
    assert replicas.call(App.work, "good") == 101
    assert not any(Script.call.note[word] for word in (BEGAN, MARK))


def test_a_key_is_refused_first_and_all_keys_after_a_second_overrun():
    replicas = started(App(), "bad")
    assert replicas.submit(keyed("a")) == OVERRUN
    assert replicas.submit(keyed("a")).startswith(REFUSED)
    assert replicas.submit(keyed("b")) == OVERRUN
    assert replicas.submit(keyed("c")).startswith(REFUSED)
    assert replicas.call(App.work, "bad").startswith(REFUSED)


def test_a_success_of_another_caller_clears_a_call_that_was_slow_by_chance():
    replicas = started(App(), "bad")
    replicas.submit(keyed("a"))
    Script.places = set()
    assert [type(replicas.submit(keyed(key))) for key in "aba"] == [str, bytes, bytes]


def test_a_recorded_result_wins_over_a_refusal_and_does_not_end_it():
    replicas = started(App())
    first = replicas.submit(keyed("a"))
    Script.places, Script.ending = {"bad"}, Ending.FATAL
    replicas.submit(keyed("b"))
    assert replicas.submit(keyed("a")) == first
    assert replicas.submit(keyed("c")).startswith(REFUSED)


def test_three_unexplained_deaths_name_the_method():
    replicas = started(App(), "bad")
    replicas.call(App.work, "bad")
    (incident,) = Script.call.incidents.all
    Script.call.incidents.all = ()
    for run in range(3):
        Script.call.incidents.add(incident.mark, run, Ending.DEATH)
    assert "a node's process has ended inside work 3 times in a row" in replicas.call(App.work, "bad")


class Timed(replog.StateMachine):
    def apply(self, state, command):
        if command.is_timer:
            overrun("timer")
        else:
            state.schedule(command.payload, 0, b"same")
        return b""

    def query(self, view, request):
        return b""


def test_a_timer_is_parked_and_another_name_with_its_payload_still_runs():
    replicas = started(Timed(), "timer")
    replicas.run(Tick())  # the timer that ``started`` has set
    Script.places = set()
    Script.visited.clear()
    for name in (b"other", request(App.fill)):
        replicas.submit(name)
        replicas.run(Tick())
    assert (Script.visited, replicas.appliers[0].summary().timers_parked) == (["timer"], 1)


def test_a_query_is_refused_for_its_client_and_is_no_repeat_of_a_command():
    replicas = started(App(), "bad")
    (applier,), asked = replicas.appliers, request(App.look, "bad")
    with pytest.raises(TimeLimitExceeded):
        applier.query(asked, caller=1)
    with pytest.raises(CallRefused):
        applier.query(asked, caller=1)
    assert answer_query(applier, asked, 2) == (OVERRUN.encode(), True)
    assert answer_query(applier, asked, 3)[0].startswith(REFUSED.encode())
    assert replicas.submit(asked) == OVERRUN


def long_query(replicas, place):
    """Begin a query that is suspended at each checkpoint, and run its first time slice."""
    (applier,) = replicas.appliers
    applier._reads.clock = count().__next__
    applier.queries.long.begin(1, request(App.scan, place))
    assert resume_query(applier, 1, b"") is None
    return applier


def test_each_time_slice_of_a_long_query_is_a_call():
    applier = long_query(started(App(), "bad"), "bad")
    while (answered := resume_query(applier, 1, b"")) is None:
        assert not Script.call.note[BEGAN]
    assert answered == (OVERRUN.encode(), True)
    assert answer_query(applier, request(App.scan, "bad"))[0].startswith(REFUSED.encode())


def test_the_cleanup_of_a_cancelled_long_query_has_the_limit():
    long_query(started(App(), "bad"), "bad").queries.long.cancel(1)
    assert (len(Script.call.incidents.suspects), Script.call.overdue, Script.call.note[BEGAN]) == (1, "", 0)


class Retrying(App):
    @replog.query
    def retry(self) -> None:
        starts = set()
        while len(Script.visited) < 3:
            try:
                self.rows.get(0)
            except BaseException:
                starts.add(Script.call.note[BEGAN])
                Script.visited.append(len(starts))


def test_a_cancelled_long_query_that_catches_everything_does_not_renew_its_limit():
    (applier,) = started(Retrying()).appliers
    Script.visited.clear()
    applier._reads.clock = count().__next__
    applier.queries.long.begin(1, request(Retrying.retry))
    assert resume_query(applier, 1, b"") is None
    applier.queries.long.cancel(1)
    assert Script.visited == [1, 1, 1]


def test_an_overdue_index_check_stops():
    (applier,) = started(App(), "index").appliers
    upkeep = applier.upkeep
    assert "has stopped: too slow" in (problem := upkeep.scrub_indexes())
    Script.call.incidents.suspects = frozenset()
    Script.visited.clear()
    upkeep.restart_index_check()
    assert (upkeep.scrub_indexes(), Script.visited, upkeep.are_indexes_checked) == (problem, [], False)


def test_only_the_end_of_an_index_check_clears_it_of_a_death():
    (applier,) = started(App()).appliers
    applier._reads.clock = count().__next__
    Script.call.incidents.add(Script.call._mark_of(b"index check"), 1, Ending.DEATH)
    steps = 0
    while Script.call.incidents.suspects and applier.upkeep.scrub_indexes() == "":
        steps += 1
    assert steps > 1
    assert applier.upkeep.are_indexes_checked
    assert not Script.call.incidents.suspects


def test_an_overdue_trial_fails_and_its_repeat_is_refused():
    (applier,) = started(Converted(), "up").appliers
    first, second = (applier.upkeep.resume_trial(number, 2) for number in (1, 2))
    assert (first.is_faulty, first.problem) == (True, f"the trial of version 2 failed: {OVERRUN}")
    assert REFUSED in second.problem


def test_an_overdue_check_of_the_timers_activates_nothing(monkeypatch):
    replicas = started(Converted(), "timers")
    (applier,) = replicas.appliers
    monkeypatch.setattr(applier._gate, "activation_problem", lambda *_: overrun("timers"))
    assert applier.queries.activation_problem(2) == "too slow"
    replicas.run(BeginActivation(version=2, membership_version=1, aborts=0, is_dry_run=False))
    assert applier.versions.migration is None


class Checking(Timed):
    def check_state(self, view, description):
        began = {Script.call.note[BEGAN] for key in range(100) if not view.get(b"%d" % key)}
        assert len(began) > 1, "the reads have not renewed the limit"
        overrun("check")
        return b"description"


def test_an_overdue_check_of_the_state_refuses_the_start_and_the_lead():
    Script.call = (busy_marker := BusyMarker()).call
    replicas = Replicas(Checking(), busy_marker=busy_marker)
    (applier,) = replicas.appliers
    replicas.run(Tick())
    Script.places = {"check"}
    applier.check_code()
    assert "too slow" in applier.code_fit.refusal
    with pytest.raises(ConfigError, match="refuse the same call") as raised:
        Applier(Checking(), replicas.stores[0], busy_marker=busy_marker)
    assert raised.value.may_pass
    Script.places = set()
    busy_marker.call.node = 2
    Applier(Checking(), replicas.stores[0], busy_marker=busy_marker)


class Logins(replog.Service):
    @replog.command
    def log_in(self, name: str, password: str) -> None: ...


def test_the_identity_of_a_call_has_only_eight_bits_of_its_secret():
    identify = identifier(Logins._replog_layout.secret_arguments)
    identities = {identify(request(Logins.log_in, "ann", f"guess {number}")) for number in range(2000)}
    assert 200 < len(identities) <= 256
    assert not any(b"guess" in blanked for blanked, _, _ in identities)
    assert identify(request(Logins.log_in, "bob", "guess 1")) not in identities


def test_the_identity_of_a_gateways_call_has_only_eight_bits_of_its_json():
    identify = identifier(Logins._replog_layout.secret_arguments)
    calls = ({"method": "log_in", "arguments": f'{{"password": "guess {number}"}}'} for number in range(2000))
    assert 200 < len({identify(pack(("?encode", call))) for call in calls}) <= 256
