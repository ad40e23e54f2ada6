"""Picks at random one of the forms that a usage line, such as ``LPOP key [count]``, allows."""

from collections.abc import Iterator
from random import Random

from multipaxos.machines.declaring.syntax import SUPPLIED
from multipaxos.machines.declaring.usage import Options, Parts, Repetition, Usage


def drawn_names(usage: Usage, rng: Random, repetitions: int) -> list[str]:
    """
    Return one random form that *usage* allows, as a list of keywords and argument names.

    A part that can be repeated appears its minimum number of times, plus *repetitions* times. The
    arguments that a server adds by itself, such as the time, are left out.
    """
    variants = [parts for parts in usage.variants if parts != ["HELP"]]
    return [*_names_in([usage.name, *rng.choice(variants or usage.variants)], rng, repetitions)]


def _names_in(parts: Parts, rng: Random, repetitions: int) -> Iterator[str]:
    for part in parts:
        if isinstance(part, Options):
            for alternative in _some_of(part, rng):
                yield from _names_in(alternative, rng, repetitions)
        elif isinstance(part, Repetition):
            yield from part.names * (part.least + repetitions)
        else:
            yield rng.choice(part.split("|"))


def _some_of(options: Options, rng: Random) -> list[Parts]:
    """
    Return the required options and up to two random optional ones, shuffled.

    The returned options may contradict each other.
    """
    optional = [
        alternative
        for brackets in options.brackets
        for alternative in brackets.alternatives
        if not brackets.is_needed and alternative[-1] not in SUPPLIED
    ]
    chosen = rng.sample(optional, min(len(optional), rng.choice((0, 1, 1, 2))))
    chosen += [rng.choice(one.alternatives) for one in options.brackets if one.is_needed]
    rng.shuffle(chosen)
    # An optional argument without a keyword is recognized by its position, so it comes first.
    return sorted(chosen, key=lambda alternative: alternative is not options.by_word.get(""))
