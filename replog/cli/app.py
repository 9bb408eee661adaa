"""The ``replog`` command: which words there are. Each command's module is imported only when its word is said."""

from __future__ import annotations

from collections.abc import Sequence

import cyclopts

from replog.cli_kit.runner import add_command, new_app, run

_STARTING = cyclopts.Group("Start", sort_key=1)
_USING = cyclopts.Group("Use", sort_key=2)
_WATCHING = cyclopts.Group("Watch and steer", sort_key=3)
_STORAGE = cyclopts.Group("Data directories", sort_key=4)
_KEEPING = cyclopts.Group("Keep and bring back", sort_key=5)
_CHECKING = cyclopts.Group("Check", sort_key=6)
_ABOUT = cyclopts.Group("About", sort_key=7)

_COMMANDS = (
    (_STARTING, "dev", "node.dev:dev", "Start a whole cluster on this machine and show it live."),
    (_STARTING, "init", "node.init:init", "Format a data directory for one node, once in its life."),
    (_STARTING, "join", "cluster.join:join", "Add a node to a running cluster."),
    (_STARTING, "rejoin", "cluster.join:rejoin", "Bring back a node that can't trust its log."),
    (_STARTING, "serve", "node.serve:serve", "Run one replica until SIGTERM or Ctrl-C."),
    (_USING, "submit", "data.submit:submit", "Submit commands to the state machine."),
    (_USING, "query", "data.query:query", "Ask the state machine."),
    (_WATCHING, "status", "cluster.status:status", "Show whether a cluster is healthy, and every node."),
    (_WATCHING, "top", "cluster.top:top", "Show what every node does, live."),
    (_KEEPING, "archive", "data.archive:archive", "Write the log down as it grows."),
    (_KEEPING, "restore", "data.restore:restore", "Begin a new cluster with what a backup has."),
    (_STORAGE, "inspect", "node.inspect:inspect", "Show whose directory it is and what is in it."),
    (_STORAGE, "verify", "node.inspect:verify", "Check every record of a directory, reading only."),
    (_CHECKING, "sim", "node.sim:sim", "Run the real core through every fault there is."),
    (_CHECKING, "completion", "completion:completion", "Print a shell's completion script."),
)
_MEMBER_COMMANDS = (
    ("list", "cluster.member:list_members", "Show who belongs, as the log says it."),
    ("add", "cluster.member:add", "Let a node follow, without a vote."),
    ("promote", "cluster.member:promote", "Let learners vote, in one step."),
    ("remove", "cluster.member:remove", "Take a node out, for good."),
    ("replace", "cluster.member:replace", "Let a learner vote in the place of a node."),
    ("set-address", "cluster.member:set_address", "Say where a member is reached."),
    ("wait", "cluster.member:wait", "Wait until a member has caught up."),
)
_TRANSFER = (("transfer", "cluster.leader:transfer", "Hand over; wait until another leads."),)
_TAIL = (("tail", "data.log:tail", "Print chosen slots, as they stand or as they grow."),)
_CHECK = (("check", "node.config_check:check", "Check a file, show every setting."),)
_CERT_COMMANDS = (
    ("ca", "cluster.cert:ca", "Make a cluster's authority, or replace it."),
    ("node", "cluster.cert:node", "Make certificates for nodes."),
    ("client", "cluster.cert:client", "Make certificates for clients."),
    ("list", "cluster.cert:list_", "Show whom there are certificates for."),
    ("check", "cluster.cert:check", "Check certificates and their keys."),
    ("renew", "cluster.cert:renew", "Make new ones in their place."),
)
_BACKUP_COMMANDS = (
    ("create", "data.backup:create", "Save a running cluster's state to a file."),
    ("inspect", "data.backup:inspect", "Show what a backup is."),
    ("verify", "data.backup:verify", "Show that it can be restored, by doing it."),
    ("install", "data.backup:install", "Give a stopped node the state of one."),
    ("prune", "data.backup:prune", "Delete the backups that nobody needs any more."),
)
_RECOVER_COMMANDS = (
    ("survey", "data.recover:survey", "See what is left, and write a plan."),
    ("apply", "data.recover:apply", "Begin a new cluster as the plan says."),
    ("verify", "data.recover:verify", "Compare it with the plan."),
)
_BUNDLE = (("bundle", "cluster.debug_bundle:bundle", "Gather what all nodes know of themselves in one file."),)
_GROUPS = (
    (_WATCHING, "leader", "Move leadership.", _TRANSFER),
    (_WATCHING, "member", "See and change who belongs.", _MEMBER_COMMANDS),
    (_WATCHING, "log", "Read the log.", _TAIL),
    (_STARTING, "cert", "Make certificates for TLS.", _CERT_COMMANDS),
    (_KEEPING, "backup", "Take a cluster's state out of it.", _BACKUP_COMMANDS),
    (_KEEPING, "recover", "Bring back a cluster that lost a quorum of its disks.", _RECOVER_COMMANDS),
    (_CHECKING, "debug", "Help whoever looks for a cause.", _BUNDLE),
    (_CHECKING, "config", "Look at configuration.", _CHECK),
)


def build_app(tokens: Sequence[str] = ()) -> cyclopts.App:
    """The whole command tree; of its modules only those that ``tokens`` name are imported."""
    app = new_app(
        "replog",
        "A replicated log: three or five replicas agree on one order of commands, and the loss of a minority of them "
        "loses nothing.\n\nBegin with `replog dev`; `replog status` shows any cluster.",
        version=_version,
    )
    app["--help"].group = app["--version"].group = _ABOUT
    for group, name, target, summary in _COMMANDS:
        add_command(app, f"replog.cli.{target}", name, summary, group=group, tokens=tokens)
    for group, name, summary, commands in _GROUPS:
        inner = new_app(name, summary)
        inner.group = (group,)
        for inner_name, target, inner_summary in commands:
            add_command(inner, f"replog.cli.{target}", inner_name, inner_summary, tokens=tokens)
        app.command(inner)
    return app


def _version() -> str:
    from replog import __version__

    return f"replog {__version__}"


def command(tokens: Sequence[str]) -> int:
    """The ``replog`` command; returns its exit code."""
    return run(build_app(tokens), tokens)
