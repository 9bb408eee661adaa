"""The reference of the ``replog`` command, from the same docstrings and annotations as ``--help``."""

import functools
import inspect
import re
from collections.abc import Iterator

import cyclopts

from replog.cli.app import build_app

from .markdown import anchor, inline, line, split_sections, table


def _leaves(app: cyclopts.App, words: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], cyclopts.App]]:
    names = [name for name in app if not name.startswith("-")]
    if not names:
        yield words, app
    for name in names:
        yield from _leaves(app[name], (*words, name))


@functools.cache
def commands() -> dict[str, cyclopts.App]:
    """Return every command by its full name, such as ``replog member add``, in alphabetical order."""
    app = build_app([word for words, _ in _leaves(build_app()) for word in words])
    return dict(sorted((" ".join(("replog", *words)), command) for words, command in _leaves(app)))


def arguments(command: cyclopts.App) -> list[cyclopts.Argument]:
    return [argument for argument in command.assemble_argument_collection(parse_docstring=True) if argument.show]


def _default(argument: cyclopts.Argument) -> str:
    default, show = argument.field_info.default, argument.parameter.show_default
    if argument.required or show is False or default in (None, False, "", (), inspect.Parameter.empty):
        return ""
    return str(show(default) if callable(show) else show if isinstance(show, str) else default)


def _row(argument: cyclopts.Argument) -> tuple[str, str]:
    notes = [line(argument.parameter.help or "")]
    if choices := argument.get_choices():
        notes.append(f"One of {', '.join(f'`{choice}`' for choice in choices)}.")
    if default := _default(argument):
        notes.append(f"Default: `{default}`.")
    notes += [f"Environment: `{variable}`." for variable in argument.parameter.env_var or ()]
    return ", ".join(f"`{_with_value(argument, name)}`" for name in argument.names), " ".join(notes)


def _with_value(argument: cyclopts.Argument, name: str) -> str:
    if not name.startswith("-") or argument.is_flag():
        return name
    return f"{name} {argument.parameter.metavar or 'VALUE'}"


def _usage(name: str, command: cyclopts.App) -> str:
    words = [name]
    for argument in arguments(command):
        if argument.required:
            words.append(_with_value(argument, argument.name))
        elif not argument.name.startswith("-"):
            words.append(f"[{argument.name}]")
    has_options = any(not argument.required and argument.name.startswith("-") for argument in arguments(command))
    return " ".join(words + ["[OPTIONS]"] * has_options)


def _description(command: cyclopts.App) -> str:
    prose, sections = split_sections(command.help)
    prose += "".join(f"\n\n{name}:\n\n{body}" for name, body in sections.items() if name.startswith("Example"))
    return re.sub(r"(?<![`\w-])(--[a-z][a-z-]*)(?=[^`]*(?:`[^`]*`[^`]*)*$)", r"`\1`", inline(prose))


def render() -> str:
    summaries = [
        (f"[`{name}`](#{anchor(name)})", re.split(r"(?<=\.) ", line(command.help))[0])
        for name, command in commands().items()
    ]
    text = f"## Commands\n\n{table(('Command', 'Purpose'), summaries)}\n"
    for name, command in commands().items():
        text += f"### {name}\n\n```text\n{_usage(name, command)}\n```\n\n{_description(command)}\n\n"
        text += table(("Argument", "Meaning"), map(_row, arguments(command))) + "\n"
    return text
