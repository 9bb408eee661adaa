"""sd_notify: the watchdog is fed only while the process is alive, and a missing socket does no harm."""

import os
import socket
from contextlib import closing, suppress

import trio
from trio.testing import MockClock

from replog.process.service_manager import ServiceManager


async def reports(*, is_alive: bool = True, **variables: str) -> list[str]:
    """Return the messages of the first 2.5 seconds of virtual time."""
    name = f"replog-test-{os.getpid()}"
    environment = {"NOTIFY_SOCKET": f"@{name}", **variables}
    messages = []
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd, closing(ServiceManager(environment)) as manager:
        systemd.bind(f"\0{name}")
        with trio.move_on_after(2.5):
            await manager.report_forever(lambda: is_alive, lambda: "two\nlines")
        with suppress(BlockingIOError):
            while True:
                messages.append(systemd.recv(4096, socket.MSG_DONTWAIT).decode())
    assert environment == {}
    return messages


STARTED = ["READY=1", "STATUS=two lines"]


async def test_the_watchdog_is_fed_only_while_the_process_is_alive(autojump_clock: MockClock) -> None:
    assert await reports(WATCHDOG_USEC="4000000") == [*STARTED, *["WATCHDOG=1"] * 3]
    assert await reports(WATCHDOG_USEC="4000000", is_alive=False) == STARTED


async def test_a_watchdog_that_is_absent_invalid_or_for_another_process_is_not_fed(autojump_clock: MockClock) -> None:
    assert await reports() == await reports(WATCHDOG_USEC="soon") == STARTED
    assert await reports(WATCHDOG_USEC="4000000", WATCHDOG_PID=str(os.getpid() + 1)) == STARTED


async def test_a_missing_socket_does_not_stop_the_process(autojump_clock: MockClock) -> None:
    assert await reports(NOTIFY_SOCKET="/nonexistent/notify") == []
