"""Change the strategies of a script."""

from collections.abc import Sequence
from itertools import takewhile


def woven(script: str, *, extra: Sequence[str] = (), without: Sequence[str] = ()) -> str:
    """
    Return *script* with the strategies *extra*, and *without* others.

    Its expectations are dropped, because they assume the original strategies.
    """
    settings = [f"with {name}" for name in extra] + [f"without {name}" for name in without]
    if not settings:
        return script
    lines = script.splitlines()
    top = len(list(takewhile(lambda line: line.startswith("#"), lines)))
    kept = [line for line in lines[top:] if line.split()[:1] != ["expect"]]
    return "\n".join([*lines[:top], *settings, *kept, ""])
