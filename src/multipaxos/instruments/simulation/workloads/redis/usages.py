"""Picks at random a form that a Redis command's syntax, such as ``LPOP key [count]``, allows."""

from collections.abc import Iterator
from random import Random

from multipaxos.machines.declaring.command_parser import INJECTED_ARGUMENTS
from multipaxos.machines.declaring.usage import (
    CommandUsage,
    OptionGroup,
    Repetition,
    SyntaxElements,
)


def random_syntax_tokens(usage: CommandUsage, rng: Random, repetitions: int) -> list[str]:
    """
    Return one random form that *usage* allows, as a list of keywords and argument names.

    A part that can be repeated appears its minimum number of times, plus *repetitions* times. The
    arguments that a server adds by itself, such as the time, are left out.
    """
    variants = [parts for parts in usage.variants if parts != ["HELP"]]
    variant = rng.choice(variants or usage.variants)
    return [*_expand_parts([usage.name, *variant], rng, repetitions)]


def _expand_parts(parts: SyntaxElements, rng: Random, repetitions: int) -> Iterator[str]:
    for part in parts:
        if isinstance(part, OptionGroup):
            for alternative in _sample_options(part, rng):
                yield from _expand_parts(alternative, rng, repetitions)
        elif isinstance(part, Repetition):
            yield from part.names * (part.minimum + repetitions)
        else:
            yield rng.choice(part.split("|"))


def _sample_options(options: OptionGroup, rng: Random) -> list[SyntaxElements]:
    """
    Return the required options and up to two random optional ones, shuffled.

    The returned options may contradict each other.
    """
    optional = [
        alternative
        for brackets in options.brackets
        for alternative in brackets.alternatives
        if not brackets.is_required and alternative[-1] not in INJECTED_ARGUMENTS
    ]
    chosen = rng.sample(optional, min(len(optional), rng.choice((0, 1, 1, 2))))
    chosen += [rng.choice(group.alternatives) for group in options.brackets if group.is_required]
    rng.shuffle(chosen)
    # An optional argument without a keyword is recognized by its position, so it comes first.
    return sorted(chosen, key=lambda alternative: alternative is not options.by_keyword.get(""))
