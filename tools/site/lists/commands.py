"""Lists the subcommands of ``multipaxos`` and their options, from their help texts."""

import inspect
import re

import click
from tools.site.lists.markdown import (
    definition_list,
)

from multipaxos.cli import main

_CONTEXT = click.Context(main, info_name="multipaxos", **main.context_settings)
_DEFAULT = re.compile(r"  \[default: (.*)\]$")
_RANGE = re.compile(r"  \[(\d+)<=x<=(\d+)\]$")


def commands() -> str:
    """Describe each command, with all its options."""
    return "".join(map(_describe_command, main.list_commands(_CONTEXT)))


def _describe_command(name: str) -> str:
    command = main.get_command(_CONTEXT, name)
    assert command is not None, name
    context = click.Context(command, parent=_CONTEXT, info_name=name)
    usage = " ".join([context.command_path, *command.collect_usage_pieces(context)])
    paragraphs = inspect.cleandoc(command.help or "").split("\n\n")
    help_text = "\n\n".join(map(_paragraph, paragraphs))
    return f"## {name}\n\n`{usage}`\n\n{help_text}\n{definition_list(_option_help(context))}"


def _paragraph(text: str) -> str:
    """Convert a paragraph of help. Click marks preformatted paragraphs with a backspace."""
    if text.startswith("\b\n"):
        return "```text" + text.removeprefix("\b") + "\n```"
    return text


def _option_help(context: click.Context) -> dict[str, str]:
    """Return what ``--help`` says of each option, and the former names that still work."""
    described = {}
    for option in context.command.params:
        if isinstance(option, click.Option) and (record := option.get_help_record(context)):
            usage, text = record
            text = _RANGE.sub(r" From \1 to \2.", _DEFAULT.sub(r" Default: \1.", text))
            described[usage] = text.replace("[", r"\[")
    return described
