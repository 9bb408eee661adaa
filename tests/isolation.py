"""Remove what tests inherit: signal handling, variables and the umask from the caller, and state from earlier files."""

import gc
import os
import signal
import sys
from types import FrameType, ModuleType

import structlog
from hypothesis.internal.conjecture import providers

VARIABLE_PREFIXES = ("REPLOG_", "OTEL_")
VARIABLES = (
    "COLUMNS",
    "LINES",
    "NO_COLOR",
    "FORCE_COLOR",
    "TTY_COMPATIBLE",
    "TTY_INTERACTIVE",
    "FORWARDED_ALLOW_IPS",
    "PYTHONUNBUFFERED",
    "PYTHONWARNINGS",
    "PYTHONIOENCODING",
)
TEST_OPTIONS = ("REPLOG_SCREENSHOTS",)
"""Variables that configure the tests and not the product."""
LOOPBACK = "localhost,127.0.0.1,::1"


def reset_signals(*, is_worker: bool) -> None:
    """Give every child process the default dispositions and an empty mask.

    An ignored signal stays ignored across ``exec``, but a handler does not. A run under ``nohup`` therefore survives
    a hangup through a handler that does nothing. An xdist worker always gets that handler, because it cannot see
    whether the run was started under ``nohup``. It ends with its controller.
    """
    survives_hangup = is_worker or signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    # Python ignores these two itself, and subprocess restores them in children.
    for number in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    if survives_hangup:
        signal.signal(signal.SIGHUP, _do_nothing)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _do_nothing(_number: int, _frame: FrameType | None) -> None:
    pass


def reset_environment() -> None:
    """Remove the variables that change the product's behaviour, keep loopback away from proxies, and set the umask."""
    for name in list(os.environ):
        if (name.startswith(VARIABLE_PREFIXES) or name in VARIABLES) and name not in TEST_OPTIONS:
            del os.environ[name]
    exempt = os.environ.get("no_proxy") or os.environ.get("NO_PROXY") or ""
    if exempt != "*":
        os.environ.update(dict.fromkeys(("no_proxy", "NO_PROXY"), f"{exempt},{LOOPBACK}".lstrip(",")))
    os.umask(0o022)


def fix_hypothesis_constants() -> None:
    """Let hypothesis take constants only from the modules that are imported now, which are the same in every run.

    It mixes the constants of imported modules into its examples. A lazy import in an earlier test would change all
    later examples, even in a derandomized run.
    """
    imported = {vars(module).get("__file__") for module in sys.modules.copy().values() if type(module) is ModuleType}
    is_local = providers.is_local_module_file
    providers.is_local_module_file = lambda path: path in imported and is_local(path)


def reset_logging() -> None:
    """Unconfigure structlog. ``capture_logs`` leaves it configured, and replog then logs every event to stdout."""
    structlog.reset_defaults()
    structlog.contextvars.clear_contextvars()


def freeze_heap() -> None:
    """Finalize the garbage of earlier tests now, and exclude the surviving objects from later collections.

    A full collection of the whole suite's objects stops every thread for seconds, in the middle of any test.
    """
    gc.collect()
    gc.freeze()
