"""Run one gateway process: a replica, and etcd's JSON API on top of it."""

import argparse
import asyncio
import ipaddress
import math
import signal
import socket
import sys
from contextlib import suppress

import uvicorn

import replog

from .api import Gateway
from .store import Store


class Server(uvicorn.Server):
    """uvicorn waits for open responses before it stops, and a watch never ends by itself."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        config = uvicorn.Config(
            gateway.application(),
            lifespan="off",
            log_level="warning",
            timeout_keep_alive=3600,  # etcd's clients do not expect the server to close an idle connection
            timeout_graceful_shutdown=15,
        )
        super().__init__(config)

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        self._gateway.end_streams()
        await super().shutdown(sockets)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m etcd_gateway", description=__doc__)
    parser.add_argument("--config", required=True, help="the replica's TOML file")
    parser.add_argument("--data-dir", help="the replica's formatted data directory, if the file names none")
    parser.add_argument(
        "--host",
        type=ipaddress.ip_address,
        default="127.0.0.1",
        help="the IP address to listen on (default: %(default)s); any client can read and write every key",
    )
    parser.add_argument("--port", type=int, default=2379, help="the port to listen on (default: %(default)s)")
    parser.add_argument("--advertise-url", help="this gateway's URL in the member list (default: http://HOST:PORT)")
    arguments = parser.parse_args()
    if not 0 < arguments.port < 2**16:
        parser.error(f"--port must be between 1 and 65535, not {arguments.port}")
    if arguments.host.is_unspecified and not arguments.advertise_url:
        parser.error(f"clients cannot connect to {arguments.host}; add --advertise-url")
    return arguments


async def serve(config: replog.ReplicaConfig, listener: socket.socket, url: str) -> None:
    async with replog.open_replica(config, Store()) as replica:
        node = replica.status().node
        patient = replica.with_options(timeout=math.inf)
        print(f"{node} is waiting for a quorum", flush=True)
        while (await patient.call(Store.advertised)).get(node) != url:
            with suppress(replog.OutcomeUnknown, replog.SessionExpired):
                await patient.call(Store.advertise, node, url)
        print(f"{node} serves {url}", flush=True)
        await Server(Gateway(replica)).serve([listener])


def main() -> None:
    arguments = parse_arguments()
    host = arguments.host
    port = arguments.port
    if host.version == 6:
        family = socket.AF_INET6
        address = f"[{host}]:{port}"
    else:
        family = socket.AF_INET
        address = f"{host}:{port}"
    try:
        listener = socket.create_server((str(host), port), family=family)
    except OSError as error:
        sys.exit(f"cannot listen on {address}: {error.strerror}")
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # uvicorn raises the signal again after its shutdown. As an exception, it lets the replica hand over leadership.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        config = replog.load_config(arguments.config, {"data_dir": arguments.data_dir})
        with suppress(KeyboardInterrupt):
            asyncio.run(serve(config, listener, arguments.advertise_url or f"http://{address}"))
    except replog.ReplogError as error:
        print(error, file=sys.stderr)
        sys.exit(error.exit_code)


if __name__ == "__main__":
    main()
