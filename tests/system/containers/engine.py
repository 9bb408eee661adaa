"""Run a ``Container`` as a plain process in its own network, mount and host name namespaces.

The process sees its volume and its Secret at their paths in the manifest, a read-only root file system, and a hosts
file in place of DNS. It runs as root and from the test's Python environment.
"""

import json
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import h11
import trio

from replog.net.resolver import Address, UnknownHost
from tests.system.processes.namespaces import Network, address

from .manifests import ROOT, Container

DEADLINE_S = 300.0


class Engine:
    """Starts and stops containers. The one at index ``i`` of ``containers`` gets the network's machine ``i + 1``."""

    def __init__(self, folder: Path, network: Network, containers: Sequence[Container]) -> None:
        self.folder = folder
        self.network = network
        self.containers = list(containers)
        self.ips = [address(index + 1) for index in range(len(containers))]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        (folder / "nsswitch.conf").write_text("hosts: files\n")
        self._write_hosts()

    def _write_hosts(self) -> None:
        lines = [f"{ip} {' '.join(one.names)}\n" for ip, one in zip(self.ips, self.containers, strict=True)]
        (self.folder / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))

    def look_up(self, host: str) -> list[Address]:
        """Resolve a container's name for the test's own process."""
        for ip, container in zip(self.ips, self.containers, strict=True):
            if host in container.names:
                return [Address(socket.AF_INET, ip)]
        raise UnknownHost("unknown host")

    def create_secret(self, name: str, files: dict[str, Path], mode: int) -> None:
        (self.folder / name).mkdir()
        for key, source in files.items():
            shutil.copyfile(source, self.folder / name / key).chmod(mode)

    def volume(self, index: int) -> Path:
        return self.folder / f"volume-{index}"

    def claim(self, name: str) -> Path:
        """Return the volume of a PersistentVolumeClaim. A StatefulSet's claims end with their pod's ordinal."""
        ordinal = name.removeprefix("data-replog-")
        return self.volume(int(ordinal)) if ordinal.isdigit() else self.folder / name

    def _command(self, container: Container, index: int | None, command: Sequence[str]) -> list[str]:
        mounts = [(self.folder / container.secret[0], container.secret[1], "ro")] if container.secret else []
        volumes = {self.claim(name): target for name, target in container.claims.items()}
        if index is not None and container.volume:
            volumes[self.volume(index)] = container.volume
        for source, target in volumes.items():
            (source / "lost+found").mkdir(parents=True, exist_ok=True)
            mounts.append((source, target, "rw"))
        steps = [["hostname", container.hostname]]
        steps += [
            ["mount", "-n", "--bind", f"{self.folder}/{name}", f"/etc/{name}"] for name in ("hosts", "nsswitch.conf")
        ]
        steps += [["mount", "-n", "-t", "tmpfs", "tmpfs", parent] for parent in ("/var/lib", "/run")]
        for source, target, mode in mounts:
            assert target.startswith(("/var/lib/", "/run/")), target  # anything else would create a directory outside
            steps += [["mkdir", "-p", target], ["mount", "-n", "--bind", "-o", mode, str(source), target]]
        steps.append(["mount", "-n", "-o", "remount,bind,ro", "/"])
        variables = [f"{name}={value}" for name, value in container.environment.items()]
        steps.append(["exec", "env", "-i", f"PATH={Path(sys.executable).parent}:/usr/bin:/bin", *variables, *command])
        machine = self.network.bridge if index is None else self.network.machine(index + 1)
        script = " && ".join(map(shlex.join, steps))
        return ["ip", "netns", "exec", machine, "unshare", "--uts", "--mount", "sh", "-c", script]

    def start(self, *indexes: int) -> None:
        for index in indexes:
            container = self.containers[index]
            with (self.folder / f"{index}.log").open("wb") as log:
                command = self._command(container, index, container.command)
                self.processes[index] = subprocess.Popen(command, cwd=ROOT, stdout=log, stderr=log)

    def kill(self, *indexes: int) -> None:
        for index in indexes:
            self.processes[index].kill()
        for index in indexes:
            self.processes.pop(index).wait()

    async def exit_code(self, index: int) -> int:
        await self.until(lambda: self.processes[index].poll() is not None, is_exit_expected=True)
        return self.processes.pop(index).returncode

    def wipe(self, *indexes: int) -> None:
        for index in indexes:
            shutil.rmtree(self.volume(index))

    def move(self, index: int, number: int) -> None:
        """Give a stopped container another IP address."""
        self.ips[index] = address(number)
        for words in (["flush"], ["add", f"{self.ips[index]}/24"]):
            subprocess.run(["ip", "-n", self.network.machine(index + 1), "addr", *words, "dev", "wire"], check=True)
        self._write_hosts()

    async def execute(self, where: int | Container, *command: str) -> subprocess.CompletedProcess[bytes]:
        """Run a command in the container with this index, or in an extra container, as ``docker exec`` does."""
        container, index = (self.containers[where], where) if isinstance(where, int) else (where, None)
        words = self._command(container, index, command)
        return await trio.run_process(words, cwd=ROOT, capture_stdout=True, capture_stderr=True, check=False)

    async def get(self, index: int, port: int, path: str) -> int:
        """Return the status code of an HTTP request to a container's IP address, or 0 if there is no response."""
        connection = h11.Connection(h11.CLIENT)
        try:
            async with await trio.open_tcp_stream(self.ips[index], port) as stream:
                await stream.send_all(
                    connection.send(h11.Request(method="GET", target=path, headers={"Host": self.ips[index]}.items()))
                )
                while (event := connection.next_event()) is h11.NEED_DATA:
                    connection.receive_data(await stream.receive_some())
        except OSError, trio.BrokenResourceError, h11.RemoteProtocolError:
            return 0
        return event.status_code

    def events(self, index: int) -> list[dict[str, Any]]:
        """Return the log events of a container since its last start."""
        lines = (self.folder / f"{index}.log").read_text().splitlines()
        return [json.loads(line) for line in lines if line.startswith("{") and line.endswith("}")]

    async def logged(self, index: int, event: str, text: str = "") -> None:
        await self.until(lambda: any(one["event"] == event and text in str(one) for one in self.events(index)))

    async def until(self, condition: Callable[[], bool | Awaitable[bool]], *, is_exit_expected: bool = False) -> None:
        """Wait for a condition. Fail with the logs if it does not come true, or if a container exits."""
        with trio.move_on_after(DEADLINE_S):
            while is_exit_expected or all(process.poll() is None for process in self.processes.values()):
                result = condition()
                if result if isinstance(result, bool) else await result:
                    return
                await trio.sleep(0.2)
        logs = [f"--- {index}\n{(self.folder / f'{index}.log').read_text()[-2500:]}" for index in self.processes]
        raise AssertionError("\n".join(["the condition did not come true", *logs]))
