"""Renamed options, whose former names keep working."""

from collections.abc import Callable
from typing import Any, TypeVar

import click
from typing_extensions import override

F = TypeVar("F", bound=Callable[..., Any])


class RenamedOption(click.Option):
    """An option whose last name is its *former* one, which works but is not shown."""

    def __init__(self, *arguments: Any, **extra: Any) -> None:
        """Hide the last name."""
        super().__init__(*arguments, **extra)
        self.former = self.opts.pop()

    @override
    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        """Let *parser* accept the former name, too."""
        shown = self.opts
        self.opts = [*shown, self.former]
        try:
            super().add_to_parser(parser, ctx)
        finally:
            self.opts = shown


def elect_master_option(text: str) -> Callable[[F], F]:
    """Return a decorator that adds ``--elect-master``, with the help *text*."""
    return click.option(
        "--elect-master", "--master", "master", cls=RenamedOption, is_flag=True, help=text
    )
