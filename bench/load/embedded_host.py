"""A program that embeds one replica and does nothing else, for ``bench hosting``.

python -m bench.load.embedded_host trio|asyncio CONFIG
"""

import importlib
import sys
import tomllib
from pathlib import Path

import anyio

import replog


async def host(config: Path) -> None:
    """Run the replica that a ``replica.toml`` describes, until the process is killed."""
    module, _, name = tomllib.loads(await anyio.Path(config).read_text())["state_machine"].partition(":")
    async with replog.open_replica(config, getattr(importlib.import_module(module), name)()):
        await anyio.sleep_forever()


if __name__ == "__main__":
    anyio.run(host, Path(sys.argv[2]), backend=sys.argv[1])
