"""Let trio's event loop start under Wine.

At its start, trio compares a socket's ``SIO_BSP_HANDLE_SELECT`` with its ``SIO_BASE_HANDLE``, to detect layered service
providers. Wine 8 implements only the second request, so this answers both with it.
"""

from trio._core import _io_windows

_underlying_socket = _io_windows._get_underlying_socket
_io_windows._get_underlying_socket = lambda sock, which=None: _underlying_socket(sock)
