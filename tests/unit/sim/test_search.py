"""The search of ``replog sim``: what it reaches, the examples that it prints, and its verdicts."""

import secrets
import textwrap
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from uuid import UUID, uuid4

import pytest

import replog
from replog.recipes import Job, Queue
from replog.sim import SeedResult, run_seed, run_seeds
from replog.testing import InvariantViolated, Sandbox

pytestmark = pytest.mark.slow


def search(service: type, steps: int = 150, deploy: type | None = None, seed: int = 0) -> SeedResult:
    other = deploy and f"{__name__}:{deploy.__name__}"
    return run_seed(seed, state_machine=f"{__name__}:{service.__name__}", steps=steps, deploy=other)


def failing_example(service: type, deploy: type | None = None) -> str:
    """Return the example of the first violation, and check that it fails as a program of its own."""
    violations = (search(service, 300, deploy, seed).violation for seed in range(20))
    program = textwrap.dedent(next(filter(None, violations)).sentence.partition("shrunk to:\n")[2])
    with pytest.raises(InvariantViolated):
        exec(program, {**globals(), "Sandbox": Sandbox, "suppress": suppress})
    return program


class Breakable(replog.Service):
    broken = replog.Table[None, bool]()

    @replog.invariant
    def is_whole(self) -> bool:
        return not self.broken


@dataclass(frozen=True)
class Login:
    user_id: UUID
    secret: str


class Vault(Breakable):
    """Needs an id and a secret that belong together, and a number that no result has."""

    secrets = replog.Table[UUID, str]()
    tickets = replog.Table[int, bool]()

    @replog.command
    def register(self) -> Login:
        self.secrets[user_id := uuid4()] = secrets.token_hex()
        return Login(user_id, self.secrets[user_id])

    @replog.command
    def order(self, user_id: UUID, secret: str) -> None:
        if self.secrets.get(user_id) != secret:
            raise replog.Rejected("wrong secret")
        self.tickets[secrets.randbits(60)] = True

    @replog.command
    def enter(self, ticket: int) -> None:
        self.broken[None] = self.tickets[ticket]


def test_generated_values_of_results_and_rows_reach_later_calls() -> None:
    assert failing_example(Vault).count("sandbox.call(") == 3


class Mailer(Breakable):
    mail = Queue[str, str]()

    @replog.command
    def send(self) -> None:
        self.mail.push("hello")

    @mail.on_done
    def sent(self, job: Job[str], receipt: str) -> None:
        self.broken[None] = True


def test_a_job_is_taken_and_completed() -> None:
    assert "Mailer.mail.complete" in failing_example(Mailer)


class Punctual(Breakable):
    @replog.command
    def plan(self) -> None:
        self.after(timedelta(hours=1), self._run, self.now + timedelta(hours=1))

    @replog.command
    def _run(self, due: datetime) -> None:
        if self.now != due:
            self.broken[None] = True


def test_a_timer_runs_late_after_an_outage() -> None:
    assert "sandbox.restart(downtime=" in failing_example(Punctual)


class Cents(replog.Service):
    balances = replog.Table[str, int]()

    @replog.command
    def deposit(self, account: str) -> None:
        self.balances[account] = self.balances.get(account, 0) + 100


class OtherCents(Cents):
    """Right by itself, but wrong about the rows that the earlier code has stored."""

    totals = replog.Table[None, int]()

    @replog.command
    def deposit(self, account: str) -> None:
        super().deposit(account)
        self.totals[None] = self.totals.get(None, 0) + 100

    @replog.invariant
    def total_is_right(self) -> bool:
        return self.totals.get(None, 0) == sum(self.balances.values())


def test_a_deploy_meets_the_rows_of_the_earlier_code() -> None:
    assert search(OtherCents).verdict == "CLEAN"
    assert "sandbox.restart(OtherCents())" in failing_example(Cents, OtherCents)


class Euros(replog.Service, version=2, previous=Cents):
    balances = replog.Table[str, float]()
    balances.migrate(to=2, old=int, up=lambda cents: cents / 100)

    @replog.command
    def deposit(self, account: str) -> None:
        self.balances[account] = self.balances.get(account, 0.0) + 1


class WrongEuros(replog.Service, version=2, previous=Cents):
    balances = replog.Table[str, float]()
    balances.migrate(to=2, old=int, up=lambda cents: -cents / 100)

    @replog.command
    def deposit(self, account: str) -> None:
        self.balances[account] = self.balances.get(account, 0.0) + 1

    @replog.invariant
    def has_no_debts(self) -> bool:
        return all(balance >= 0 for balance in self.balances.values())


class Unconvertible(replog.Service, version=2, previous=Cents):
    balances = replog.Table[str, float]()
    balances.migrate(to=2, old=int, up=lambda cents: cents / 0)

    @replog.command
    def deposit(self, account: str) -> None: ...


@pytest.mark.parametrize(("first", "deploy"), [(Cents, WrongEuros), (WrongEuros, None)])
def test_a_wrong_conversion_is_found(first: type, deploy: type | None) -> None:
    assert "sandbox.upgrade(" in failing_example(first, deploy)


def test_a_right_migration_is_clean_and_a_failed_one_is_not() -> None:
    right = search(Cents, 300, Euros)
    assert (right.verdict, right.faults["migration_step"] > 0) == ("CLEAN", True)
    assert right.findings.methods[f"{__name__}:Euros.deposit"].successes > 0
    failed = search(Cents, 300, Unconvertible)
    assert failed.verdict == "INCONCLUSIVE"
    assert "ZeroDivisionError" in "".join(failed.findings.doubts.values())


def test_a_deploy_that_has_not_run_is_inconclusive() -> None:
    assert search(Cents, 1, Euros).findings.untested == [f"{__name__}:Euros.deposit"]


class Guarded(replog.Service):
    jobs = Queue[str]()

    @replog.command
    def ping(self) -> None: ...

    @replog.command
    def unlock(self, word: str) -> None:
        raise replog.Rejected("wrong word")

    @replog.query
    def peek(self) -> int:
        raise KeyError("nothing")

    @replog.command(internal=True)
    def never_called(self) -> None: ...


def test_a_rejection_is_no_success_and_recipes_need_none() -> None:
    report = run_seeds(range(2), state_machine=f"{__name__}:Guarded", steps=100, processes=1)
    assert (report.verdict, report.findings.untested) == ("INCONCLUSIVE", ["peek", "unlock"])
    ping, unlock = report.findings.methods["ping"], report.findings.methods["unlock"]
    assert (ping.successes, unlock.successes) == (ping.calls, 0)
    assert "wrong word" in unlock.refusal


class TwoClocks(replog.Service):
    """Right on a cluster, where the two clocks agree."""

    lateness = replog.Table[None, timedelta]()

    @replog.command
    def note(self) -> None:
        self.lateness[None] = abs(datetime.now(UTC) - self.now)

    @replog.invariant
    def is_prompt(self) -> bool:
        return self.lateness.get(None, timedelta(0)) < timedelta(hours=1)


class BrokenTwoClocks(Breakable):
    @replog.command
    def note(self) -> None:
        self.broken[None] = datetime.now(UTC) != self.now


def test_a_failure_that_only_a_sandboxs_clocks_cause_is_no_violation() -> None:
    assert search(TwoClocks, 50).verdict == "INCONCLUSIVE"
    assert search(BrokenTwoClocks, 50).verdict == "VIOLATED"


class ReturnsText(replog.StateMachine):
    def apply(self, state: replog.State, command: replog.Command) -> bytes:
        return "done"  # type: ignore[return-value]

    def query(self, view: replog.StateView, request: bytes) -> bytes:
        return b""


def test_a_plain_machine_must_return_bytes() -> None:
    assert "returns a str, not bytes" in search(ReturnsText, 5).violation.sentence


def test_a_seed_determines_its_steps_and_steps_limits_them() -> None:
    traces: list[list[str]] = [[], [], []]
    for trace, seed in zip(traces, (1, 1, 2), strict=True):
        assert run_seed(seed, state_machine=f"{__name__}:Cents", steps=40, trace=trace.append).steps == 40
    assert traces[0] == traces[1] != traces[2]
