"""``--with``, ``--without`` and ``--plain``: choose the strategies of the servers."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from traceback import walk_tb

import click

from multipaxos.chain.strategy import StrategyError
from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.cli.parameters import F, look_here, shortened
from multipaxos.composition import (
    FORMER,
    INDISPENSABLE,
    ON_REQUEST,
    SHORTCUTS,
    STRATEGIES,
    UnknownStrategyError,
    strategy_names,
    try_out,
)
from multipaxos.errors import capitalized
from multipaxos.trace import printable


def _note_plain(ctx: click.Context, _option: click.Parameter, is_plain: bool) -> None:
    ctx.meta["plain"] = is_plain


def _with_plain(
    ctx: click.Context, _option: click.Parameter, names: Sequence[str]
) -> Sequence[str]:
    """Return the *names* after ``--without``, which ``--plain`` extends by all shortcuts."""
    return (*names, SHORTCUTS) if ctx.meta.get("plain") else names


def strategy_options(command: F) -> F:
    """
    Add ``--with``, ``--without`` and ``--plain``.

    :func:`check_strategies` checks their values.
    """
    plain = click.option(
        "--plain",
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=_note_plain,
        help="For study: run without the shortcuts for speed, and without hand-over, recovery, "
        "upgrades and the comparison of states.",
    )
    added = click.option(
        "--with",
        "extra",
        metavar="STRATEGY",
        multiple=True,
        help=f"Add {', '.join(ON_REQUEST)}, or your own package.module:Class.",
    )
    left_out = click.option(
        "--without",
        metavar="STRATEGY",
        multiple=True,
        callback=_with_plain,
        help="Leave out a strategy, to see what it is for.",
    )
    return added(left_out(plain(command)))


def check_strategies(
    *, master: bool, without: Sequence[str], extra: Sequence[str]
) -> tuple[str, ...]:
    """Return the strategies that these options select; refuse impossible combinations."""
    for name in without:
        if name not in (*STRATEGIES, *FORMER, SHORTCUTS):
            kept = (*INDISPENSABLE, *ON_REQUEST)
            removable = ", ".join(known for known in STRATEGIES if known not in kept)
            raise BadInputError(
                f"There is no strategy {shortened(name)}. You can leave out: {removable}."
            )
    for name in extra:
        look_here(name)
    try:
        names = strategy_names(master=master, without=without, extra=extra)
        if extra:
            try_out(names)
    except UnknownStrategyError as error:
        text = printable(str(error))
        sentence = f"Strategy {text}" if text.startswith("'") else capitalized(text)
        raise BadInputError(f"{sentence}.") from error
    return names


@contextmanager
def reporting_strategy_errors() -> Iterator[None]:
    """End the command with a sentence if a strategy breaks a rule, and name the calling line."""
    try:
        yield
    except StrategyError as error:
        places = [
            f" ({frame.f_code.co_filename}, line {line})"
            for frame, line in walk_tb(error.__traceback__)
            if hasattr(frame.f_locals.get("self"), "strategy")
            and not frame.f_globals["__name__"].startswith("multipaxos.")
        ]
        raise FailedError(f"A strategy broke a rule{''.join(places[-1:])}: {error}.") from error
