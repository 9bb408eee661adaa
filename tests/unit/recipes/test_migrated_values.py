"""A new version changes the type of the values in a ``Queue`` and a ``KV``."""

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import attrs
import pytest

import replog
from replog.recipes import KV, Queue
from replog.testing import Sandbox

from .audited import queue_violations

HOUR = timedelta(hours=1)


@attrs.frozen
class OldMail:
    to: str


@attrs.frozen
class Mail:
    address: str


def up(mail: OldMail) -> Mail:
    return Mail(mail.to)


def down(mail: Mail) -> OldMail:
    if mail.address == "only new":
        raise ValueError("version 1 has no such address")
    return OldMail(mail.address)


class Old(replog.Service):
    mails = Queue[OldMail]()
    sizes = KV[int]()
    untouched = KV[int]()

    @replog.command
    def send(self, mail: OldMail) -> int:
        return self.mails.push(mail)


class Methods:
    mails: Queue[Mail]
    untouched = KV[int]()

    @replog.command
    def send(self, mail: Mail) -> int:
        return self.mails.push(mail)

    @replog.invariant
    def is_consistent(self) -> Iterator[str]:
        return queue_violations(self.mails)


class WithDown(Methods, replog.Service, version=2):
    mails = Queue[Mail]()
    mails.migrate(to=2, old=OldMail, up=up, down=down)
    sizes = KV[str]()
    sizes.migrate(to=2, old=int, up=str, down=int)


class WithPrevious(Methods, replog.Service, version=2, previous=Old):
    mails = Queue[Mail]()
    mails.migrate(to=2, old=OldMail, up=up)
    sizes = KV[str]()
    sizes.migrate(to=2, old=int, up=str)


class Finished(Methods, replog.Service, version=2, min_version=2):
    mails = Queue[Mail](row_version=2)
    sizes = KV[str](row_version=2)


def work(sandbox: Sandbox, service: Any) -> Any:
    """Take a job as the workers of ``jobs`` do, and return its value."""
    grant = sandbox.call(service.mails._next, "", "worker")
    value = service.mails._replog_interface().decode_job(grant.row).value
    assert sandbox.call(service.mails.ack, grant.id, grant.attempt)
    return value


def use_as_version_1(sandbox: Sandbox) -> None:
    sandbox.call(Old.send, OldMail("ann"))
    sandbox.call(Old.mails.push, OldMail("later"), HOUR)
    assert work(sandbox, Old) == OldMail("ann")
    sandbox.call(Old.mails.schedule, "daily", "@daily", OldMail("cron"))
    sandbox.call(Old.sizes.put, "a", 1)
    assert sandbox.call(Old.sizes.compare_and_set, "a", 1, 2)
    assert (sandbox.call(Old.sizes.scan), sandbox.call(Old.sizes.entry, "a").value) == ({"a": 2}, 2)
    assert sandbox.call(Old.mails.schedules)[0].value == OldMail("cron")


@pytest.mark.slow
@pytest.mark.parametrize("new", [WithDown, WithPrevious])
def test_values_and_schedules_are_migrated(new: Any) -> None:
    old, upgraded = Sandbox(Old()), Sandbox(Old())
    for sandbox, code in ((old, Old()), (upgraded, new())):
        use_as_version_1(sandbox)
        sandbox.restart(code)
        use_as_version_1(sandbox)
    assert old.digest == upgraded.digest
    upgraded.upgrade()
    upgraded.restart(Finished())  # every value was rewritten, so the migrations can go
    upgraded.advance(24 * HOUR)
    assert [work(upgraded, Finished).address for _ in range(3)] == ["later", "later", "cron"]
    assert upgraded.call(Finished.sizes.get, "a") == "2"


def test_old_clients_and_workers_keep_working_through_down() -> None:
    sandbox = Sandbox(WithDown())
    use_as_version_1(sandbox)
    sandbox.call(WithDown.send, Mail("only new"))
    sandbox.call(WithDown.send, Mail("bob"))
    with pytest.raises(TypeError):  # the worker reports a failure of this job
        work(sandbox, Old)
    assert work(sandbox, Old) == OldMail("bob")
    assert sandbox.call(WithDown.sizes.get, "a") == "2"


def test_a_new_worker_can_start_before_the_activation() -> None:
    sandbox = Sandbox(Old())
    sandbox.call(Old.send, OldMail("ann"))
    assert work(sandbox, WithDown) == Mail("ann")


def test_a_worker_that_cannot_decode_any_job_uses_up_no_attempt() -> None:
    sandbox = Sandbox(WithPrevious())
    job = sandbox.call(WithPrevious.send, Mail("ann"))
    with pytest.raises(replog.CommandFailed, match="the worker has version 1"):
        work(sandbox, Old)
    assert sandbox.call(WithPrevious.mails.get, job).attempt == 0


@pytest.mark.slow
def test_a_value_passes_through_two_migrations() -> None:
    class Third(Methods, replog.Service, version=3):
        mails = Queue[Mail]()
        mails.migrate(to=2, old=OldMail, up=up, down=down)
        sizes = KV[bytes]()
        sizes.migrate(to=3, old=str, up=str.encode, down=bytes.decode)
        sizes.migrate(to=2, old=int, up=str, down=int)

    sandbox = Sandbox(Old())
    use_as_version_1(sandbox)
    sandbox.upgrade(Third())
    assert [sandbox.call(service.sizes.get, "a") for service in (Old, WithDown, Third)] == [2, "2", b"2"]


@pytest.mark.slow
def test_a_job_that_up_refuses_stops_the_activation() -> None:
    class Failing(Methods, replog.Service, version=2, previous=Old):
        mails = Queue[Mail]()
        mails.migrate(to=2, old=OldMail, up=lambda mail: Mail(mail.to.split("@")[1]))
        sizes = KV[int]()

    sandbox = Sandbox(Old())
    sandbox.call(Old.send, OldMail("nobody"))
    with pytest.raises(replog.CommandFailed) as raised:
        sandbox.upgrade(Failing())
    assert isinstance(raised.value.__cause__, IndexError)
    assert work(sandbox, Old) == OldMail("nobody")


def test_a_changed_type_needs_a_migration_in_the_new_class() -> None:
    with pytest.raises(TypeError, match=r" outbox\.migrate\(to=2"):

        class Changed(replog.Service, version=2, previous=Old):
            outbox = Queue[Mail](name="mails")
            sizes, untouched = KV[int](), KV[int]()

    with pytest.raises(TypeError, match="already defined"):
        Old.mails.migrate(to=2, old=OldMail, up=up)
