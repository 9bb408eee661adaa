"""replog in emulated regions, with its default settings."""

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from subprocess import PIPE

import replog
from bench.child_process import python_command
from bench.errors import ChildFailed
from bench.load.rows_service import Rows
from replog.client import ask_status
from replog.local_cluster import start_child

from .deployment import Calls, Deployment
from .regions import Region

CLUSTER_NAME = "regions"


class ReplogDeployment(Deployment):
    @property
    def _tls(self) -> replog.TlsOptions:
        return replog.TlsOptions.in_folder(self._client_certificates)

    @property
    def _client_certificates(self) -> Path:
        return self.folder.parent / "certificates" / "admin"

    def _serve(self, node: str) -> None:
        tls = f"../certificates/{node}"
        config = self.folder / f"{node}.toml"
        config.write_text(
            f'data_dir = "{node}"\nstate_machine = "{Rows.__module__}:Rows"\n'
            f'[tls]\ncertificate = "{tls}/tls.crt"\nkey = "{tls}/tls.key"\nca = "{tls}/ca.crt"\n'
            "[members]\n" + "".join(f'{each} = "{self.address(each)}"\n' for each in self._places)
        )
        self._spawn(node, *python_command("replog", "serve", "--config"), config)

    async def start(self) -> None:
        members = {node: self.address(node) for node in self._places}
        for node in members:
            replog.format_directory(self.folder / node, node=node, members=members, cluster=CLUSTER_NAME)
            self._serve(node)
        while True:
            await self.pause()
            with suppress(replog.ReplogError):
                reports = [await ask_status(address, tls=self._tls) for address in members.values()]
                if all(each.leader == "n1" and each.is_voting and each.has_quorum for each in reports):
                    return
                async with replog.connect(list(members.values()), tls=self._tls) as client:
                    await client.transfer_leadership("n1")

    async def term(self) -> object:
        return (await ask_status(self.address("n1"), tls=self._tls)).ballot

    async def join(self, node: str, region: Region) -> None:
        self._places[node] = region
        await self.run_command(
            Region.OBSERVER, "join", self.folder / node, "--address", self.address(node), "--learner"
        )
        self._serve(node)
        while not self._has_logged(node, '"serving"'):
            await self.pause()

    def has_installed_snapshot(self, node: str) -> bool:
        return self._has_logged(node, '"state_installed"')

    async def run_command(self, region: Region, *words: object) -> None:
        """Run a ``replog`` command in a region. Raise ``ChildFailed`` if it fails."""
        target = {"REPLOG_ENDPOINTS": self.address("n1"), "REPLOG_TLS": str(self._client_certificates)}
        command = self.regions.command(region, *python_command("replog"), *words)
        process = start_child(command, stdout=PIPE, stderr=PIPE, env=os.environ | target)
        _, errors = await asyncio.to_thread(process.communicate)
        if process.returncode:
            raise ChildFailed(
                f"`replog {words[0]}` ended with exit code {process.returncode}: {errors.decode()[-500:]}"
            )

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Calls]:
        async with replog.connect([self.address("n1")], tls=self._tls) as client:
            yield Calls(partial(client.call, Rows.put), partial(client.call, Rows.get), partial(_scan, client))

    async def read_at(self, node: str, keys: Sequence[int]) -> list[bytes | None] | None:
        with suppress(replog.ReplogError):
            async with replog.connect([self.address(node)], tls=self._tls) as client:
                stale = client.with_options(consistency="stale", timeout=1)
                values = [await stale.call(Rows.get, key) for key in keys]
                if (await client.status()).node == node:  # A client can move to another node.
                    return values
        return None

    @asynccontextmanager
    async def embed(self, node: str) -> AsyncIterator[replog.EmbeddedReplica]:
        """Move the calling thread to a node's region, and run that node in this process."""
        self._children.pop(node).kill()
        self.regions.enter(self._places[node])
        async with replog.open_replica(self.folder / f"{node}.toml", Rows()) as replica:
            yield replica


async def _scan(client: replog.Client) -> list[bytes]:
    values: list[bytes] = []
    async with client.watch(Rows.blobs) as batches:
        async for batch in batches:
            if batch.reset:
                values.clear()
            values += (change.value or b"" for change in batch.changes)
            if batch.is_complete:
                break
    return values
