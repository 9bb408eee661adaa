"""Make every Python process that has this directory on ``PYTHONPATH`` imitate the system in ``IMITATED_SYSTEM``.

The imitation removes what the system lacks according to Python's documentation. For macOS it also adds ``F_FULLFSYNC``,
and appends the path of each file that gets this call, or a plain fsync, to the file ``SYNC_TRACE``.
For Windows it also imitates the result of a non-blocking connect, the default selector and asyncio's default loop.
"""

import asyncio
import errno
import fcntl
import importlib
import os
import select
import selectors
import signal
import socket
import sys
from typing import Any

F_FULLFSYNC = 51
_LIBRARIES = ("anyio", "ctypes", "cyclopts", "lmdb", "rich.console", "ssl", "structlog", "trio", "uuid")


def _remove(module: object, *names: str) -> None:
    for name in names:
        delattr(module, name)


def _imitate_macos() -> None:
    real_fcntl, real_fsync = fcntl.fcntl, os.fsync

    def trace(call: str, descriptor: int) -> None:
        real_fsync(descriptor)
        with open(os.environ.get("SYNC_TRACE", os.devnull), "a") as file:
            file.write(f"{call} {os.readlink(f'/proc/self/fd/{descriptor}')}\n")

    def control(descriptor: Any, command: int, *arguments: Any) -> Any:
        return trace("full", descriptor) if command == F_FULLFSYNC else real_fcntl(descriptor, command, *arguments)

    vars(fcntl).update(fcntl=control, F_FULLFSYNC=F_FULLFSYNC)
    vars(os).update(fsync=lambda descriptor: trace("plain", descriptor))
    _remove(os, "posix_fallocate", "posix_fadvise", "POSIX_FADV_DONTNEED", "POSIX_FADV_SEQUENTIAL", "fdatasync")
    _remove(socket, "TCP_USER_TIMEOUT")


class _ProactorLoop(asyncio.SelectorEventLoop):
    """asyncio's default loop on Windows cannot wait for a socket to become ready."""

    add_reader = asyncio.AbstractEventLoop.add_reader
    add_writer = asyncio.AbstractEventLoop.add_writer
    remove_reader = asyncio.AbstractEventLoop.remove_reader
    remove_writer = asyncio.AbstractEventLoop.remove_writer


def _imitate_windows() -> None:
    modules: dict[str, Any] = sys.modules
    modules.update(dict.fromkeys(("fcntl", "termios", "tty", "resource", "pwd", "grp")))
    _remove(os, "register_at_fork", "pread", "pwrite", "statvfs", "posix_fallocate", "posix_fadvise", "geteuid")
    _remove(os, "O_DSYNC", "O_DIRECTORY", "O_NOCTTY", "O_NOFOLLOW", "O_CLOEXEC", "O_NONBLOCK", "killpg")
    vars(os).pop("memfd_create", None)  # some builds for Linux lack it too
    _remove(os, "getuid", "getpgrp", "tcgetpgrp", "sysconf", "getloadavg")
    _remove(signal, "SIGHUP", "SIGKILL", "SIGSTOP", "SIGCONT", "SIGTTIN", "SIGPIPE", "pthread_sigmask", "pthread_kill")
    _remove(select, "PIPE_BUF", "poll")
    _remove(socket, "TCP_USER_TIMEOUT", "EAI_SYSTEM", "SO_REUSEPORT")
    vars(selectors).update(DefaultSelector=selectors.SelectSelector)
    vars(asyncio.events).update(new_event_loop=_ProactorLoop)
    connect_ex = socket.socket.connect_ex

    def connect_like_winsock(sock: socket.socket, address: Any) -> int:
        code = connect_ex(sock, address)
        return errno.EWOULDBLOCK if code == errno.EINPROGRESS else code

    socket.socket.connect_ex = connect_like_winsock


if system := os.environ.get("IMITATED_SYSTEM"):
    for library in _LIBRARIES:  # these have their own ports, and must keep using the calls of Linux
        importlib.import_module(library)
    if system == "macos":
        _imitate_macos()
        vars(sys).update(platform="darwin")
    elif system == "windows":
        _imitate_windows()
    else:
        vars(sys).update(platform=system)
