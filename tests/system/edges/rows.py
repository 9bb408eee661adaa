"""The matrix of edge cases: invalid input and hostile conditions for each command.

In arguments and variables, ``{T}`` stands for the fixture directory that ``runner.template`` creates. Every row runs in
its own empty directory.
"""

from collections.abc import Iterator, Mapping, Sequence

import attrs

_SIM = ("replog", "sim", "--state-machine", "shop_sm:Shop")
BAD_NAMES = {
    "markup": "[/]",
    "colour": "\x1b[31mred\x1b[0m",
    "title": "\x1b]0;x\x07",
    "new line": "a\nb",
    "carriage return": "a\rb",
    "backwards": "\u202egpj.exe",
    "no Unicode": "a\udcff",
    "emoji": "\U0001f375",
    "Arabic digit": "\u0661",
    "hyphen of a word processor": "a\u2011b",
    "no-break space": "a\u00a0b",
    "blank": " ",
    "nothing": "",
    "upwards": "../up/x",
    "option": "-x",
    "two dashes": "--",
    "per cent": "%s%n{0}",
    "quotes": "'\"`$(x)",
    "very long": "x" * 5_000,
    "two dots": "a..b",
    "colon": ":",
    "device": "/dev/null",
    "folder": "/",
    "self": "/proc/self/fd/0",
}
BAD_NUMBERS = (
    "nan",
    "inf",
    "-inf",
    "-1",
    "0",
    "1.5",
    "1e3",
    "1e400",
    "\u0661",
    "1_0",
    "0x10",
    "9" * 5_000,
    "",
    " ",
    "x",
)
QUICK = ("--timeout", "0.3")
NOBODY = ("--endpoints", "127.0.0.1:9", *QUICK)
AWAY = NOBODY[:2]
"""The endpoint option alone, for commands that have no timeout."""
NOTHING = ("--state-machine", "nowhere:Nothing")
"""A state machine that does not exist, so that no node starts even if the other arguments are valid."""
SERVICE = ("--state-machine", "replog.recipes:Store")
MEMBER = ("--node", "n1", "--member", "n1=127.0.0.1:7101")


@attrs.frozen
class Row:
    """One test case: a command and the conditions that it runs under.

    Attributes:
        start: The shell script that starts the command, which is ``"$@"``.
        is_told: Whether stderr is captured, in which case a failed command must print a message.
        codes: The allowed exit codes. If empty, any ``ExitCode`` except 1 (a bug) is allowed.
        is_served: Whether the command needs a running shop at REPLOG_ENDPOINTS.
    """

    area: str
    what: str
    words: tuple[str, ...]
    start: str = 'exec "$@"'
    variables: Mapping[str, str] = attrs.field(factory=dict)
    codes: tuple[int, ...] = ()
    is_told: bool = True
    is_served: bool = False

    @property
    def is_plain(self) -> bool:
        """Whether the row varies only the arguments, and so needs no special shell or environment."""
        return self.start == 'exec "$@"' and not self.variables


def every_row() -> Iterator[Row]:
    yield from name_rows()
    yield from shop_rows()
    yield from argument_rows()
    yield from environment_rows()
    yield from descriptor_rows()
    yield from disk_rows()
    yield from stream_rows()


# --- names ---

NAMED: Sequence[tuple[str, ...]] = (
    ("replog", "init", "@", *MEMBER),
    ("replog", "init", "d", "--node", "@", "--member", "n1=127.0.0.1:7101"),
    ("replog", "init", "d", "--node", "n1", "--member", "@"),
    ("replog", "init", "d", "--node", "n1", "--member", "n1=@"),
    ("replog", "init", "d", *MEMBER, "--cluster", "@"),
    ("replog", "inspect", "@"),
    ("replog", "inspect", "@", "--json"),
    ("replog", "verify", "@"),
    ("replog", "config", "check", "@"),
    ("replog", "serve", "--config", "@"),
    ("replog", "serve", "--config", "{T}/good.toml", "--state-machine", "@"),
    ("replog", "serve", "--config", "{T}/good.toml", *NOTHING, "--data-dir", "@"),
    ("replog", "serve", "--config", "{T}/good.toml", *NOTHING, "--bind", "@"),
    ("replog", "serve", "--config", "{T}/good.toml", "--log-level", "@"),
    ("replog", "status", "--endpoints", "@", *QUICK),
    ("replog", "status", "--endpoints", "@:7101", *QUICK, "--json"),
    ("replog", "leader", "transfer", "@", *NOBODY),
    ("replog", "submit", "@", *NOBODY),
    ("replog", "query", "--hex", "@", *NOBODY, "--json"),
    ("replog", "join", "@", "--address", "127.0.0.1:7104", *NOBODY),
    ("replog", "join", "d", "--address", "@", *NOBODY),
    ("replog", "member", "add", "@", *NOBODY),
    ("replog", "member", "remove", "@", *NOBODY, "--json"),
    ("replog", "member", "set-address", "n1=@", *NOBODY),
    ("replog", "log", "tail", *NOBODY, "--from", "@"),
    ("replog", "log", "tail", "orders", *NOBODY, "--after", "@"),
    ("replog", "log", "append", "@", *NOBODY),
    # An empty name means the default machine. The port is checked after the name, and keeps that cluster from starting.
    ("replog", "dev", "--base-port", "0", "--state-machine", "@"),
    ("replog", "dev", "--data-dir", "{T}/file", "--state-machine", "@:Shop"),
    ("replog", "sim", "--seeds", "0:1", "--steps", "10", "--state-machine", "@"),
    ("replog", "backup", "create", "@", *AWAY),
    ("replog", "backup", "create", "b", "--node", "@", *AWAY),
    ("replog", "backup", "inspect", "@"),
    ("replog", "backup", "verify", "@", "--json"),
    ("replog", "backup", "install", "@", "{T}/good"),
    ("replog", "backup", "install", "{T}/file", "@"),
    ("replog", "backup", "prune", "{T}/good", "--keep", "@"),
    ("replog", "restore", "@", "d", *MEMBER[2:]),
    ("replog", "restore", "{T}/file", "@", *MEMBER[2:]),
    ("replog", "restore", "{T}/file", "d", "--archive", ".", "--state-machine", "shop_sm:Shop", "--time", "@"),
    ("replog", "archive", "@", "--check"),
    ("replog", "archive", "d", "--command", "@", *AWAY),
    ("replog", "recover", "survey", "@"),
    ("replog", "recover", "survey", "{T}/good", "--backup", "@"),
    ("replog", "recover", "apply", "@", "d", "--config", "{T}/good.toml"),
    ("replog", "recover", "verify", "{T}/file", "@", "--config", "{T}/good.toml"),
    ("replog", "cert", "ca", "d", "--cluster", "@"),
    ("replog", "cert", "node", "@", "n1"),
    ("replog", "cert", "check", "@"),
    ("replog", "debug", "bundle", "@", *NOBODY),
    ("replog", "cert", "client", "d", "@"),
    ("replog", "cert", "list", "@"),
    ("replog", "cert", "renew", "@", "n1"),
    ("replog", "rejoin", "@", *NOBODY),
    ("replog", "member", "promote", "@", *NOBODY),
    ("replog", "member", "replace", "n1", "@", *NOBODY),
    ("replog", "member", "wait", "@", *NOBODY),
    ("replog", "gateway", "--tokens", "{T}/file", "--listen", "@", *AWAY),
    ("replog", "call", "@", *NOBODY),
    ("replog", "call", "add", "name=@", *NOBODY, "--json"),
    ("replog", "bench", "--submit", "@", *NOBODY),
    ("replog", "bench", "--codec", "@", "Put", *NOBODY),
    ("replog", "watch", "@", *NOBODY),
    ("replog", "table", "get", "@", "@", *NOBODY),
    ("replog", "table", "scan", "t", "--index", "@", *NOBODY),
    ("replog", "table", "export", "t", "--output", "@", *NOBODY),
    ("replog", "table", "import", "t", "@", *NOBODY),
    ("replog", "table", "import", "t", "{T}/file", "--format", "csv", "--encoding", "@", *NOBODY),
    ("replog", "table", "set", "t", "k", "@", "--reason", "r", *NOBODY),
    ("replog", "table", "delete", "t", "k", "--reason", "@", *NOBODY),
    ("replog", "timer", "list", "--method", "@", *NOBODY),
    ("replog", "timer", "cancel", "@", *NOBODY),
    ("replog", "timer", "retry", "@", *NOBODY),
    ("replog", "compact", "@"),
    ("replog", "history", "t", "k", *SERVICE, "--backup", "@"),
    ("replog", "bisect", *SERVICE, "--backup", "{T}/file", "--archive", "@"),
    ("replog", "schema", "check", "@", *SERVICE, *QUICK),
    ("replog", "schema", "dump", "@", *SERVICE),
    ("replog", "upgrade", "activate", "--backup", "@", *NOBODY),
    ("replog", "upgrade", "rehearse", "@", *SERVICE),
    ("replog", "completion", "@"),
    ("replog", "@"),
    ("shop", "load", "@", *NOBODY),
    ("shop", "load", "--name", "@", *NOBODY),
    ("shop", "product", "show", "@", *NOBODY, "--json"),
    ("shop", "order", "place", "@", "--customer", "@", "@=1", *NOBODY),
    ("shop", "demo", "--file", "@"),
    ("shop", "serve", "--secret-file", "@"),
    ("shop", "customer", "add", "c", "--name", "Ann", "--password-file", "@", *NOBODY),
    ("shop", "@"),
    ("bench", "plot", "--results", "@"),
    ("bench", "throughput", "--systems", "@"),
    ("bench", "@"),
)


def substitute(words: Sequence[str], value: str) -> tuple[str, ...]:
    """Substitute ``value`` for each ``@``. Attach a value that starts with a dash to its option with ``=``."""
    joined: list[str] = []
    for word in words:
        if word == "@" and value.startswith("-") and joined and joined[-1].startswith("--") and joined[-1] != "--":
            joined[-1] += f"={value}"
        else:
            joined.append(word.replace("@", value))
    return tuple(joined)


def name_rows() -> Iterator[Row]:
    for words in NAMED:
        for what, name in BAD_NAMES.items():
            yield Row("name", f"{' '.join(words)}: {what}", substitute(words, name))


def shop_rows() -> Iterator[Row]:
    """Yield rows that store hostile names in the shop and then print them in lists and messages."""
    for what, name in BAD_NAMES.items():
        told = f"shop: a product and a customer called so: {what}"
        yield Row("name", told, ("shop", "product", "put", "tea", f"--name={name}", "--price", "2.50"), is_served=True)
        yield Row("name", told, ("shop", "product", "list"), is_served=True)
        yield Row("name", told, ("shop", "product", "list", "--json"), variables=LATIN, is_served=True)
        yield Row("name", told, ("shop", "customer", "add", "c-1", f"--name={name}"), is_served=True)
        yield Row("name", told, ("shop", "customer", "show", f"--name={name}"), variables=LATIN, is_served=True)
        for step in ("show", "pay", "cancel"):
            words = ("shop", "order", step, "--", name)
            yield Row("name", f"shop order {step}: {what}", words, codes=(2, 4), is_served=True)
        words = ("shop", "order", "place", "--customer", "c-1", "--", name, "tea=1")
        yield Row("name", f"shop order place: {what}", words, codes=(2, 4), is_served=True)


# --- arguments ---

NUMBERED: Sequence[tuple[tuple[str, ...], tuple[str, ...]]] = (
    (("replog", "status", "--endpoints", "127.0.0.1:9", "--timeout=@"), ()),
    (("replog", "status", *NOBODY, "--watch", "--interval=@"), ("1.5", "1e3")),
    (("replog", "log", "tail", *NOBODY, "--lines=@"), ()),
    (("replog", "log", "list", *AWAY, "--timeout=@"), ("1e3",)),
    (("replog", "member", "remove", "n1", "--if-version=@", *NOBODY), ()),
    (("replog", "archive", "d", "--every=@", *AWAY), ()),
    (("replog", "restore", "{T}/file", "d", "--slot=@"), ()),
    (("replog", "cert", "ca", "d", "--cluster", "x", "--days=@"), ()),
    (("replog", "bench", "--query", "x", *NOBODY, "--callers=@"), ()),
    (("replog", "bench", "--query", "x", *NOBODY, "--seconds=@"), ()),
    (("replog", "top", *NOBODY, "--interval=@"), ("1.5", "1e3")),
    (("replog", "table", "scan", "t", *NOBODY, "--limit=@"), ()),
    (("replog", "table", "list", *AWAY, "--timeout=@"), ("1e3",)),
    (("replog", "upgrade", "activate", *NOBODY, "--", "@"), ()),
    *((("replog", "upgrade", name, *AWAY, "--timeout=@"), ("1e3",)) for name in ("status", "abort", "reindex")),
    (("replog", "dev", "--replicas=@"), ()),
    (("replog", "dev", "--base-port=@"), ()),
    ((*_SIM, "--seeds=@", "--steps", "10"), ()),
    ((*_SIM, "--seeds", "0:1", "--steps=@"), ()),
    ((*_SIM, "--seeds", "0:1", "--steps", "10", "--jobs=@"), ()),
    (("replog", "init", "d", "--node", "@", "--member", "n1=127.0.0.1:7101"), ()),
    (("replog", "init", "d", "--node", "n1", "--member", "n1=127.0.0.1:@"), ()),
    (("shop", "stock", "adjust", "tea", "--reference", "r", *NOBODY, "--", "@"), ()),
    (("shop", "stock", "low", *NOBODY, "--", "@"), ()),
    (("shop", "product", "list", "--limit=@", *NOBODY), ()),
    (("shop", "order", "place", "o", "--customer", "c", "tea=@", *NOBODY), ()),
    (("shop", "order", "place", "o", "--customer", "c", "tea=1", "--pay-within-s=@", *NOBODY), ()),
    (("shop", "order", "expire", "--orders-max=@", *NOBODY), ()),
    (("shop", "product", "put", "tea", "--name", "Tea", "--price=@", *NOBODY), ()),
    (("shop", "product", "put", "tea", "--name", "Tea", "--price", "500", "--currency=@", *NOBODY), ()),
    (("shop", "load", "--outstanding=@", *NOBODY), ()),
    (("shop", "demo", "--kills=@", "--file", "nowhere"), ()),
    (("shop", "serve", "--port=@", "--secret-file", "nowhere"), ()),
    (("shop", "dev", "--replicas=@"), ()),
    (("bench", "throughput", "--rounds=@", "--systems", "none"), ()),
    (("bench", "throughput", "--seconds=@", "--systems", "none"), ()),
    (("bench", "compare", "--clients=@", "--systems", "none"), ()),
)
"""Commands with a numeric argument, each with the values to skip because the command would keep running."""


def argument_rows() -> Iterator[Row]:
    for words, spared in NUMBERED:
        for number in BAD_NUMBERS:
            if number not in spared:
                yield Row("argument", f"{' '.join(words)}: {number[:12]!a}", substitute(words, number))


# --- the environment ---

LATIN = {"PYTHONIOENCODING": "latin-1"}
ENVIRONMENTS: Mapping[str, Mapping[str, str]] = {
    "python -O": {"PYTHONOPTIMIZE": "1"},
    "python -OO": {"PYTHONOPTIMIZE": "2"},
    "warnings are errors": {"PYTHONWARNINGS": "error"},
    "output in ASCII": {"PYTHONIOENCODING": "ascii"},
    "output in Latin-1": LATIN,
    "output in UTF-16": {"PYTHONIOENCODING": "utf-16"},
    "no locale": {"LC_ALL": "C", "LANG": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0"},
    "an unknown locale": {"LC_ALL": "xx_YY.KOI8-Z"},
    "no home": {"HOME": "/nowhere"},
    "no place for temporary files": {"TMPDIR": "/nowhere"},
    "no path": {"PATH": ""},
    "a terminal that is none": {"TERM": "[/]"},
    "no columns": {"COLUMNS": "0", "LINES": "0"},
    "columns of another script": {"COLUMNS": "\u00b2", "LINES": "\u00b2"},
    "too many columns": {"COLUMNS": "9" * 30, "LINES": "9" * 30},
    "endpoints that are none": {"REPLOG_ENDPOINTS": "[/],\x1b[31m,a..b:1"},
    "endpoints that are no Unicode": {"REPLOG_ENDPOINTS": "\udcff:1"},
    "endpoints of blanks": {"REPLOG_ENDPOINTS": " , "},
    "a log level that is none": {"REPLOG_LOG_LEVEL": "[/]"},
    "a log format that is none": {"REPLOG_LOG_FORMAT": "\x1b"},
    "a configuration that is none": {"REPLOG_CONFIG": "\udcff"},
    "a setting that is none": {"REPLOG_NODE_FLUSH_INTERVAL_S": "nan", "REPLOG_DATA_DIR": "\x1b[31m"},
    "a setting that nobody knows": {"REPLOG_[/]": "1"},
}
USUAL: Mapping[str, tuple[str, ...]] = {
    "init": ("replog", "init", "d", *MEMBER),
    "inspect": ("replog", "inspect", "{T}/good"),
    "verify": ("replog", "verify", "{T}/good", "--json"),
    "config check": ("replog", "config", "check", "{T}/good.toml"),
    "serve": ("replog", "serve", "--config", "{T}/absent.toml"),
    "status": ("replog", "status", *QUICK),
    "transfer": ("replog", "leader", "transfer", "n2", *QUICK),
    "log tail": ("replog", "log", "tail", *QUICK, "--json"),
    "submit": ("replog", "submit", "x", *QUICK),
    "query": ("replog", "query", "x", *QUICK, "--json"),
    "join": ("replog", "join", "d", "--address", "127.0.0.1:7104", *QUICK),
    "member list": ("replog", "member", "list", *QUICK),
    "backup create": ("replog", "backup", "create", "."),
    "restore": ("replog", "restore", "{T}/file", "d"),
    "archive": ("replog", "archive", "d"),
    "recover": ("replog", "recover", "survey", "{T}/good"),
    "cert": ("replog", "cert", "ca", "d", "--cluster", "x"),
    "bundle": ("replog", "debug", "bundle", *QUICK),
    "sim": (*_SIM, "--seeds", "0:1", "--steps", "20"),
    "completion": ("replog", "completion", "bash"),
    "help": ("replog", "--help"),
    "shop totals": ("shop", "totals", *QUICK),
    "shop audit": ("shop", "audit", *QUICK, "--json"),
    "shop load": ("shop", "load", *QUICK),
    "bench plot": ("bench", "plot", "--results", "."),
}
"""One valid command of each kind, to run under unusual conditions."""


def environment_rows() -> Iterator[Row]:
    for what, variables in ENVIRONMENTS.items():
        for name, words in USUAL.items():
            yield Row("environment", f"{name}: {what}", words, variables=variables)
    for name, words in USUAL.items():
        start = 'mkdir gone; cd gone; rmdir ../gone; exec "$@"'
        yield Row("environment", f"{name}: the working directory was deleted", words, start=start)
    for module in ("secrets", "json", "trio", "socket"):
        start = f'echo "raise SystemExit(99)" > {module}.py; exec "$@"'
        words = ("replog", "serve", "--config", "{T}/good.toml", *NOTHING)
        yield Row("environment", f"serve: a file {module}.py beside it", words, start=start, codes=(2,))


# --- descriptors ---


def descriptor_rows() -> Iterator[Row]:
    for name, words in USUAL.items():
        for closed in ("<&-", ">&-", "2>&-", "<&- >&-", ">&- 2>&-", "<&- >&- 2>&-"):
            is_told = "2>" not in closed and (name, ">&-" in closed) != ("status", True)  # status reports on stdout
            yield Row("descriptors", f"{name} {closed}", words, start=f'exec "$@" {closed}', is_told=is_told)
        for limit in (6, 8, 10, 14, 20):
            start = f'ulimit -n {limit}; exec "$@"'
            yield Row("descriptors", f"{name}: {limit} of them", words, start=start)


# --- disks ---

PLACES: Mapping[str, str] = {
    "a file is there": "echo x > d",
    "a folder with something in it": "mkdir d; echo x > d/x",
    "a link to nowhere": "ln -s nowhere d",
    "a link to itself": "ln -s d d",
    "a pipe": "mkfifo d",
    "half formatted": 'mkdir -p d/log; : > "d/log/data.mdb"',
    "half formatted, nothing written": "mkdir -p d/log",
    "formatted, and cut off": "cp -r {T}/good d; : > d/log/data.mdb",
    "formatted, and its end is gone": "cp -r {T}/good d; truncate -s 5000 d/log/data.mdb",
    "formatted, and damaged": "cp -r {T}/good d; printf damage > d/identity",
    "formatted, and copied": "cp -r {T}/good d",
    "formatted, without its log": "cp -r {T}/good d; rm -r d/log",
    "identity is a folder": "mkdir -p d/identity",
    "log is a file": "cp -r {T}/good d; rm -r d/log; echo x > d/log",
    "lock is a folder": "cp -r {T}/good d; rm -f d/lock; mkdir d/lock",
    "may not be entered": "cp -r {T}/good d; chmod 000 d; # plain",
    "may not be read": "cp -r {T}/good d; chmod 000 d/identity d/log/data.mdb; # plain",
    "may not be written": "mkdir d; chmod 500 . d; # plain",
}
PLAIN = "setpriv --bounding-set -dac_override,-dac_read_search"
"""A prefix that drops root's ability to bypass file permissions."""


def disk_rows() -> Iterator[Row]:
    commands = (
        ("replog", "init", "d", *MEMBER),
        ("replog", "inspect", "d"),
        ("replog", "verify", "d"),
        ("replog", "verify", "d", "--json"),
        ("replog", "serve", "--config", "{T}/beside.toml"),
        ("replog", "config", "check", "{T}/beside.toml"),
        ("replog", "dev", "--data-dir", "d", *NOTHING),
        ("replog", "config", "check", "d"),
        ("replog", "serve", "--config", "d"),
        ("shop", "load", "d", *NOBODY),
        ("bench", "plot", "--results", "d"),
    )
    for what, prepare in PLACES.items():
        is_plain = prepare.endswith("# plain")
        start = f'{prepare.removesuffix("; # plain")}; exec {PLAIN if is_plain else ""} "$@"'
        for words in commands:
            reads_it = words[-1] == "d" or words[1] == "load"
            if what != "a pipe" or not reads_it:  # reading a FIFO would block until it has a writer
                yield Row("disk", f"{' '.join(words)}: {what}", words, start=start)
    for name in ("bom", "utf16", "zeros", "lines", "nested", "wide"):
        for words in (
            ("replog", "config", "check", f"{{T}}/{name}"),
            ("replog", "serve", "--config", f"{{T}}/{name}"),
            ("shop", "load", f"{{T}}/{name}", "--name", "x", *NOBODY),
        ):
            yield Row("disk", f"{' '.join(words[:-1])}: a file of {name}", words, codes=(2,))


# --- streams ---

STREAMS = ("> /dev/full", "2> /dev/full", "> /dev/full 2> /dev/full", "| true", "2>&1 | true", "< /dev/null")


def stream_rows() -> Iterator[Row]:
    for name, words in USUAL.items():
        for stream in STREAMS:
            is_told = stream in ("> /dev/full", "< /dev/null")
            yield Row("streams", f"{name} {stream}", words, start=f'"$@" {stream}', is_told=is_told)
    done = (
        ("replog", "init", "d", *MEMBER),
        ("replog", "init", "d", *MEMBER, "--json"),
    )
    writes = (
        ("shop", "product", "put", "pot", "--name", "Pot", "--price", "1"),
        ("shop", "product", "put", "pan", "--name", "Pan", "--price", "2", "--json"),
        ("shop", "customer", "add", "c-9", "--name", "Ann"),
    )
    for stream in ("> /dev/full", "2> /dev/full", "> /dev/full 2> /dev/full", ">&-", "2>&-", "<&- >&- 2>&-"):
        for words in (*done, *writes):
            what = f"{' '.join(words[:3])} is done {stream}"
            is_served = words in writes
            is_told = stream == "> /dev/full"
            yield Row("streams", what, words, f'"$@" {stream}', codes=(0,), is_told=is_told, is_served=is_served)
