"""A state machine whose process resolves ``n1.test`` to 127.0.0.1 more slowly than the connect timeout allows."""

import socket
import time
from typing import Any

from .ledger_machine import Ledger

SLOW_S = 2.0
DOMAIN = ".test"
_ask = socket.getaddrinfo


def _slow_getaddrinfo(host: Any, port: Any, *words: Any, **options: Any) -> Any:
    if not str(host).endswith(DOMAIN):
        return _ask(host, port, *words, **options)
    time.sleep(SLOW_S)
    return _ask("127.0.0.1", port, *words, **options)


socket.getaddrinfo = _slow_getaddrinfo

__all__ = ["Ledger"]
