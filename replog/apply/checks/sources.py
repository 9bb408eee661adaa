"""The functions through which nondeterminism enters a Python program.

Only the lowest level is listed. ``uuid4()`` is found because it calls ``os.urandom()``, and an HTTP client because it
uses a socket.

The environment includes the files that ``mimetypes``, ``gettext``, ``locale``, ``platform`` and ``sysconfig`` read.
"""

import dis
import enum
import io
from collections.abc import Callable
from functools import partial
from types import BuiltinFunctionType, FrameType, ModuleType
from typing import Any, Final, NamedTuple


class Kind(enum.IntEnum):
    """What a call depends on. If a library call does several of these things, the highest describes it."""

    ENVIRONMENT = enum.auto()
    TIME_ZONE = enum.auto()
    CLOCK = enum.auto()
    RANDOMNESS = enum.auto()
    SLEEP = enum.auto()
    FILE = enum.auto()
    NETWORK = enum.auto()
    PROCESS = enum.auto()


class Source(NamedTuple):
    """A nondeterministic function.

    Attributes:
        name: The name by which programs know it, such as ``time.time``.
        applies: Returns whether a call is nondeterministic, given the calling frame and the function's ``__self__``.
    """

    kind: Kind
    name: str
    applies: Callable[[FrameType, Any], bool] | None = None


def _has_arguments_max(count: int, caller: FrameType, _: object) -> bool:
    """Return whether the call has at most ``count`` arguments. A profile hook sees them only in the bytecode."""
    operation, given = caller.f_code.co_code[caller.f_lasti : caller.f_lasti + 2]
    return dis.opname[operation] in ("CALL", "CALL_KW") and given <= count


def _is_naive(_: FrameType, moment: Any) -> bool:
    return moment.tzinfo is None


def _has_descriptor(_: FrameType, stream: Any) -> bool:
    """Return whether a stream wraps a file of the operating system, rather than bytes in memory."""
    stream = stream.buffer if isinstance(stream, io.TextIOWrapper) else stream
    return isinstance(stream.raw if isinstance(stream, (io.BufferedReader, io.BufferedRandom)) else stream, io.FileIO)


_NO_ARGUMENT: Final = partial(_has_arguments_max, 0)
_ONE_ARGUMENT: Final = partial(_has_arguments_max, 1)
_OS: Final = "posix nt"
_FILES: Final = "_io.FileIO _io.BufferedReader _io.BufferedRandom _io.TextIOWrapper"

BUILT_INS: Final[dict[str, dict[str, list[Source]]]] = {}
"""The sources that are written in C, by the function's name and then by its module or class."""


def _add(
    kind: Kind, owners: str, prefix: str, names: str, applies: Callable[[FrameType, Any], bool] | None = None
) -> None:
    for name in names.split():
        for owner in owners.split():
            BUILT_INS.setdefault(name, {}).setdefault(owner, []).append(Source(kind, prefix + name, applies))


_add(Kind.CLOCK, "time", "time.", "time time_ns monotonic monotonic_ns perf_counter perf_counter_ns")
_add(Kind.CLOCK, "time", "time.", "process_time process_time_ns thread_time thread_time_ns")
_add(Kind.CLOCK, "time", "time.", "clock_gettime clock_gettime_ns")
_add(Kind.CLOCK, "time", "time.", "gmtime localtime ctime asctime", _NO_ARGUMENT)
_add(Kind.CLOCK, "time", "time.", "strftime", _ONE_ARGUMENT)
_add(Kind.CLOCK, "datetime.datetime", "datetime.", "now utcnow today")
_add(Kind.CLOCK, "datetime.date", "date.", "today")
_add(Kind.CLOCK, _OS, "os.", "times")
_add(Kind.TIME_ZONE, "time", "time.", "localtime ctime mktime")
_add(Kind.TIME_ZONE, "datetime.datetime", "datetime.", "fromtimestamp", _ONE_ARGUMENT)
_add(Kind.TIME_ZONE, "datetime.date", "date.", "fromtimestamp")
_add(Kind.TIME_ZONE, "datetime.datetime", "datetime.", "astimezone", _NO_ARGUMENT)
_add(Kind.TIME_ZONE, "datetime.datetime", "datetime.", "astimezone timestamp", _is_naive)
_add(Kind.RANDOMNESS, _OS, "os.", "urandom getrandom")
_add(Kind.RANDOMNESS, "_random.Random", "random.", "random getrandbits")  # ``Detector`` knows the seeded generators
_add(Kind.RANDOMNESS, "_ssl", "ssl.", "RAND_bytes")
_add(Kind.RANDOMNESS, "_uuid", "uuid.", "generate_time_safe UuidCreate")
_add(Kind.ENVIRONMENT, _OS, "os.", "getpid getppid getcwd getcwdb getlogin getuid geteuid getgid uname cpu_count")
_add(Kind.ENVIRONMENT, _OS, "os.", "getloadavg putenv unsetenv")
_add(Kind.ENVIRONMENT, "_socket", "socket.", "gethostname")
_add(Kind.ENVIRONMENT, "pwd", "pwd.", "getpwuid getpwnam")
_add(Kind.SLEEP, "time", "time.", "sleep")
_add(Kind.SLEEP, "select", "select.", "select")
_add(Kind.FILE, "io _io", "", "open")
_add(Kind.FILE, "builtins", "", "input")
_add(Kind.FILE, _FILES, "file.", "read read1 readall readinto readline readlines", _has_descriptor)
_add(Kind.FILE, _OS, "os.", "open read pread stat lstat statvfs access listdir scandir readlink")
_add(Kind.FILE, _OS, "os.", "mkdir rmdir remove unlink rename replace link symlink chmod truncate utime")
_add(Kind.FILE, "_sqlite3", "sqlite3.", "connect")
_add(Kind.FILE, "sqlite3.Connection sqlite3.Cursor", "sqlite3.", "execute executemany executescript")
_add(Kind.NETWORK, "_socket", "socket.", "getaddrinfo getnameinfo gethostbyname gethostbyname_ex gethostbyaddr")
_add(Kind.NETWORK, "_socket.socket", "socket.", "connect connect_ex bind _accept send sendall sendto sendmsg")
_add(Kind.NETWORK, "_socket.socket", "socket.", "recv recv_into recvfrom recvfrom_into recvmsg")
_add(Kind.NETWORK, "_ssl._SSLSocket", "socket.", "read write")
_add(Kind.PROCESS, _OS, "os.", "system fork forkpty posix_spawn posix_spawnp execv execve spawnv spawnve kill")
_add(Kind.PROCESS, "_posixsubprocess _winapi", "subprocess.", "fork_exec CreateProcess")
_add(Kind.PROCESS, "_thread", "threading.", "start_new_thread start_joinable_thread")

ENVIRON: Final = Source(Kind.ENVIRONMENT, "os.environ")
PYTHON_FUNCTIONS: Final = {
    "_Environ.__getitem__": ("os", ENVIRON),
    "_Environ.__iter__": ("os", ENVIRON),
    "_Environ.__len__": ("os", ENVIRON),
    "_Environ.__repr__": ("os", ENVIRON),
    "socket.__init__": ("socket", Source(Kind.NETWORK, "socket.socket")),
    "Condition.wait": ("threading", Source(Kind.SLEEP, "Condition.wait")),
    "ThreadPoolExecutor.submit": ("concurrent.futures.thread", Source(Kind.PROCESS, "ThreadPoolExecutor.submit")),
    "fake_time": ("freezegun.api", Source(Kind.CLOCK, "time.time")),  # a test freezes the clock, but a node does not
    "fake_time_ns": ("freezegun.api", Source(Kind.CLOCK, "time.time_ns")),
    "fake_monotonic": ("freezegun.api", Source(Kind.CLOCK, "time.monotonic")),
    "FakeDatetime.now": ("freezegun.api", Source(Kind.CLOCK, "datetime.now")),
    "FakeDatetime.utcnow": ("freezegun.api", Source(Kind.CLOCK, "datetime.utcnow")),
    "FakeDate.today": ("freezegun.api", Source(Kind.CLOCK, "date.today")),
}
"""The sources that call no listed C function, by qualified name, each with its module."""
MODEL_CONSTRUCTORS: Final = frozenset(
    {"BaseModel.__init__", "BaseModel.model_validate", "BaseModel.model_validate_json"}
)
"""pydantic calls a model's default factories from compiled code. A profile hook sees only those written in Python."""


def built_in_source(function: BuiltinFunctionType, caller: FrameType) -> Source | None:
    """Return the source that ``caller`` uses by calling this C function, if any."""
    by_owner = BUILT_INS.get(function.__name__, {})
    bound = function.__self__
    if issubclass(type(bound), ModuleType):
        owners = [vars(bound)["__name__"]]
    else:
        cls: Any = bound if issubclass(type(bound), type) else type(bound)
        owners = [f"{base.__module__}.{base.__name__}" for base in cls.__mro__]
    sources = next((by_owner[owner] for owner in owners if owner in by_owner), ())
    return next((one for one in sources if one.applies is None or one.applies(caller, bound)), None)


def default_factory_source(model: object, caller: FrameType) -> Source | None:
    """Return a C function such as ``datetime.now`` that has filled in a field of this new pydantic model, if any."""
    try:
        given = object.__getattribute__(model, "__pydantic_fields_set__")
    except AttributeError:  # the validation has failed
        return None
    for name, field in getattr(type(model), "model_fields", {}).items():
        factory = field.default_factory
        function = factory.func if isinstance(factory, partial) else factory
        if name in given or not isinstance(function, BuiltinFunctionType):
            continue
        if source := built_in_source(function, caller):
            return source
    return None
