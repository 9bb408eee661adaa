"""Requests to etcd's JSON gateway on a bare socket, so that no HTTP library adds to a measured latency."""

import base64
import json

import trio


async def connect_to_gateway(endpoint: str) -> trio.SocketStream:
    """Connect to the etcd member at ``host:port``."""
    host, _, port = endpoint.rpartition(":")
    return await trio.open_tcp_stream(host, int(port))


async def post(stream: trio.SocketStream, path: str, content: object) -> None:
    """Send a request. The gateway expects bytes in ``content`` as base64."""
    body = json.dumps(content, default=lambda data: base64.b64encode(data).decode())
    await stream.send_all(f"POST {path} HTTP/1.1\r\nHost: etcd\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())


async def read_until(stream: trio.SocketStream, marker: bytes) -> None:
    """Discard the response until ``marker`` has arrived. Raise ``ConnectionError`` if the connection ends first."""
    received = b""
    while marker not in received:
        if not (data := await stream.receive_some()):
            raise ConnectionError(f"etcd closed the connection after sending {received!r:.200}")
        received += data
