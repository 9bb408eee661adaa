"""A client of the log, for trio and asyncio programs; and ways to ask one given node."""

from __future__ import annotations

from replog.net.tls.credentials import TlsChoice as TlsChoice
from replog.net.tls.credentials import TlsOptions as TlsOptions
from replog.wire.client_messages import LogEntry as LogEntry
from replog.wire.status import NodeStatus as NodeStatus

from .admin.requests import ask_cluster as ask_cluster
from .admin.requests import ask_query as ask_query
from .admin.requests import ask_status as ask_status
from .admin.requests import ask_transfer as ask_transfer
from .call import Receipt as Receipt
from .call import Timing as Timing
from .client import Client as Client
from .client import Consistency as Consistency
from .core.reads import Answer as Answer
from .entries import DecodedEntry as DecodedEntry
from .entries import LoggedCommand as LoggedCommand
from .entries import decode_entry as decode_entry
from .factory import connect as connect
from .members import Members as Members
from .options import ClientOptions as ClientOptions

# Aliases for the defaults of ``ClientOptions``.
_DEFAULTS = ClientOptions()
TIMEOUT_S, CALL_BYTES_MAX, UNSENT_BYTES_MAX = _DEFAULTS.timeout_s, _DEFAULTS.call_bytes_max, _DEFAULTS.unsent_bytes_max
