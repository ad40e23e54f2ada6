"""Derives a command's form from its usage line."""

import re

from multipaxos.machines.state_machine import CommandForm

_OPTIONAL = re.compile(r"\[([^\]]+)\]")


def form_of(usage: str, *, reads: bool = False, returns: str = "", does: str = "") -> CommandForm:
    """
    Return the form that *usage* shows. An argument whose name ends with ``key`` is a key.

    >>> form = form_of("MSET key value [key value ...]")
    >>> form.keys(("MSET", "a", "1", "b", "2"))
    ('a', 'b')
    """
    needed = _OPTIONAL.sub("", usage).split()[1:]
    optional = _OPTIONAL.findall(usage)
    repeated: list[str] = next((one.split()[:-1] for one in optional if one.endswith("...")), [])
    keys = [place for place, word in enumerate(needed) if word.endswith("key")]
    last_key = keys[-1] if keys else 0
    return CommandForm(
        usage=usage,
        returns=returns,
        does=does,
        arguments_min=len(needed),
        arguments_max=None if repeated else len(needed) + sum(map(_words_max, optional)),
        reads=reads,
        first_key=keys[0] if keys else None,
        last_key=-len(repeated) if "key" in repeated else last_key,
        key_step=len(repeated) if "key" in repeated else 1,
    )


def _words_max(optional: str) -> int:
    return max(len(choice.split()) for choice in optional.split("|"))
