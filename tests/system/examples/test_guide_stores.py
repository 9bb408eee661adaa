"""The guide's two programs with a store, each on three real processes, through faults, deploys and a rollback."""

import itertools
import json
import os
import re
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from contextlib import ExitStack, suppress

import pytest

import replog
from replog import blocking
from tests.polling import wait_until
from tests.ports import reserved_ports
from tests.repository.pages.page_runner import ROOT, with_continuation
from tests.system.storage.helpers import small_disk

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900)]

NO_LEADER_DELAY = "import replog.recipes.clients.checkpoint_scheduler as schedule; schedule.LEADER_HOST_DELAY_S = 0"
PROBE = """
import ctypes, os, structlog
structlog.configure([structlog.processors.KeyValueRenderer()], wrapper_class=structlog.make_filtering_bound_logger(20))

class {store}({store}):
    def apply(self, record):
        result = super().apply(record)
        print("STATE", json.dumps([record.position, vars(self)]), flush=True)
        return result

    def snapshot(self, file):
        if os.path.exists("failing"):
            raise OSError("a failing snapshot")
        if os.path.exists("slow"):
            ctypes.PyDLL(None).sleep(1)  # holds the GIL
        super().snapshot(file)

"""


def replaced(text, old, new):
    assert old in text
    return text.replace(old, new, 1)


class Book:
    page, main, model, store, value, log = "log", "book.py", "exchange.py", "Book", "Order", "orders"
    probe_before, last_field, last_argument = "async def main", "    price: int\n", "int(words[2])"

    def command(self, directory, port):
        return ["book.py", directory, str(port)]

    def request(self, port, number):
        with socket.create_connection(("127.0.0.1", port), 90) as stream:
            stream.sendall(b"sell %d\n" % number)
            return stream.recv(999).startswith((b"resting", b"accepted"))

    def numbers(self, state):
        return state["asks"]


class Seats:
    page, main, model, store, value, log = "frameworks", "seats.py", "seats.py", "Seats", "Booking", "bookings"
    probe_before, last_field, last_argument = "seats: Seats", "    guest: str\n", "Booking(seat, guest"

    def command(self, directory, port):
        return ["-m", "uvicorn", "seats:app", "--port", str(port)]

    def request(self, port, number):
        url, opener = f"http://127.0.0.1:{port}/seats/{number}?guest=a", urllib.request.build_opener(NO_PROXY)
        try:
            with opener.open(urllib.request.Request(url, b"", {"Idempotency-Key": str(number)}), timeout=90):
                return True
        except urllib.error.HTTPError as response:
            response.close()
            return False

    def numbers(self, state):
        return list(map(int, state["guests"]))


NO_PROXY = urllib.request.ProxyHandler({})


class Hosts:
    def __init__(self, program, folder, disk, size=3):
        self.program, self.folder, self.disk, ports = program, folder, disk, reserved_ports(6)
        self.members, self.ports = {f"n{n + 1}": f"127.0.0.1:{ports[n]}" for n in range(size)}, ports[3:]
        self.running, self.acknowledged, self.counter = {}, set(), itertools.count(1)
        page = with_continuation(ROOT / f"docs/guide/{program.page}.md")
        self.files = dict(re.findall(r"```python\n# (\w+\.py)\n(.*?)```", page, re.DOTALL))
        self.edit(program.main, "timedelta(hours=1)", "timedelta(seconds=2)")
        self.edit(program.main, program.probe_before, PROBE.format(store=program.store) + program.probe_before)
        for name in self.members:
            replog.format_directory(disk / name, node=name, members=self.members, cluster="guide")

    def edit(self, name, old, new):
        self.files[name] = replaced(self.files[name], old, new)

    def start(self, *hosts):
        for host in hosts:
            (home := self.folder / str(host)).mkdir(exist_ok=True)
            for name, text in self.files.items():
                (home / name).write_text(text)
            data = str(self.disk / f"n{host + 1}")
            command = [sys.executable, "-u", *self.program.command(data, self.ports[host])]
            with (home / "output").open("a") as output:
                environment = os.environ | {"REPLOG_DATA_DIR": data}
                self.running[host] = subprocess.Popen(command, cwd=home, env=environment, stdout=output, stderr=output)

    def kill(self, *hosts):
        for process in map(self.running.pop, hosts):
            process.kill()
            process.wait()

    def output(self, host):
        return (self.folder / str(host) / "output").read_text()

    def count(self, event):
        return sum(self.output(host).count(event) for host in range(len(self.members)))

    def accepts(self, host):
        time.sleep(0.1)
        for other, process in self.running.items():
            assert process.poll() is None, self.output(other)[-3000:]
        with suppress(OSError):
            if self.program.request(self.ports[host], number := next(self.counter)):
                self.acknowledged.add(number)
                return True
        return False

    def serve(self):
        wait_until(lambda: all(map(self.accepts, self.running)), "every host accepts a request")

    def serve_until(self, event, flag="no flag"):
        before, flags = self.count(event), [self.folder / str(host) / flag for host in range(len(self.members))]
        for path in flags:
            path.touch()
        wait_until(lambda: self.serve() or self.count(event) > before, event)
        for path in flags:
            path.unlink()

    def deploy(self, *hosts):
        for host in hosts:
            self.kill(host)
            self.start(host)
            wait_until(lambda host=host: self.accepts(host), "the restarted host accepts a request")

    def states(self):
        return {re.findall(r"STATE (\[\d+, \{.*?\}\])", self.output(host))[-1] for host in range(len(self.members))}

    def add_field(self):
        self.edit(self.program.model, self.program.last_field, self.program.last_field + "    units: int = 1\n")

    def roll_back_a_field(self):
        """Deploy an unused field, let the new code take a checkpoint, and deploy the earlier code."""
        earlier, hosts = dict(self.files), list(self.running)
        wait_until(self.is_trimmed, "a trim")
        self.add_field()
        self.deploy(*hosts)
        self.serve_until("checkpoint_taken")
        self.files = earlier
        self.deploy(*hosts)
        self.serve()
        assert not self.count("store_paused")

    def is_trimmed(self):
        with blocking.connect(list(self.members.values())) as client:
            return next(client.watch(f"{self.program.log}.trim_point/".encode(), timeout=120)).changes

    def check_copies(self):
        self.serve()
        wait_until(lambda: len(self.states()) == 1, "equal copies")
        position, state = json.loads(self.states().pop())
        assert len(numbers := set(self.program.numbers(state))) == position
        assert numbers >= self.acknowledged


@pytest.mark.slow
@pytest.mark.parametrize("program", [Book(), Seats()], ids=["book", "seats"])
def test_one_process_rolls_back_an_unused_field(program, tmp_path):
    with ExitStack() as stack:
        hosts = Hosts(program, tmp_path, tmp_path, size=1)
        stack.callback(lambda: hosts.kill(*hosts.running))
        hosts.edit(program.main, "seconds=2", "seconds=0.2")
        hosts.edit(program.main, "import ctypes", f"{NO_LEADER_DELAY}\nimport ctypes")
        hosts.start(0)
        hosts.serve_until("checkpoint_taken")
        hosts.roll_back_a_field()
        hosts.check_copies()


@pytest.mark.long
@pytest.mark.parametrize("program", [Book(), Seats()], ids=["book", "seats"])
def test_no_voter_exits_and_the_copies_end_equal(program, tmp_path):
    with small_disk(tmp_path / "disk", "600m") as disk, ExitStack() as stack:
        hosts = Hosts(program, tmp_path, disk)
        stack.callback(lambda: hosts.kill(*hosts.running))
        hosts.start(0, 1, 2)
        hosts.serve_until("a failing snapshot", "failing")
        hosts.serve_until("checkpoint_taken", "slow")

        hosts.kill(1, 2)
        assert not hosts.accepts(0)  # the request takes the client's whole timeout
        hosts.kill(0)
        hosts.start(0)
        with pytest.raises(subprocess.TimeoutExpired):
            hosts.running[0].wait(15)
        hosts.start(1, 2)
        hosts.serve()
        assert hosts.count("checkpoint_restored")

        with suppress(OSError), (disk / "filler").open("wb", buffering=0) as filler:
            while filler.write(bytes(2**20)):
                pass
        wait_until(lambda: not any(map(hosts.accepts, range(3))) and hosts.count("storage_full"), "a full disk")
        (disk / "filler").unlink()
        hosts.serve_until("checkpoint_taken")

        hosts.roll_back_a_field()
        hosts.add_field()
        hosts.deploy(0, 1, 2)
        hosts.edit(program.main, program.last_argument, program.last_argument + ", 5")
        hosts.deploy(0)

        value, log = program.value, f"    {program.log} = Log[{program.value}]()\n"
        hosts.edit(program.model, f"class {value}:", "class Old:")
        hosts.edit(program.model, "int = 1\n", f"int = 1\n\n@attrs.frozen\nclass {value}(Old):\n    note: str = ''\n")
        hosts.edit(program.model, "(replog.Service)", "(replog.Service, version=2)")
        conversions = f"up=lambda old: {value}(*attrs.astuple(old)), down=lambda new: Old(*attrs.astuple(new)[:-1])"
        hosts.edit(program.model, log, f"{log}    {program.log}.migrate(to=2, old=Old, {conversions})\n")
        hosts.deploy(0, 1, 2)
        with blocking.connect(list(hosts.members.values())) as client:
            client.activate_version(2, timeout=120)
            hosts.serve_until("checkpoint_taken")
        assert hosts.is_trimmed()

        hosts.kill(0, 1, 2)
        hosts.start(0, 1, 2)
        hosts.check_copies()
