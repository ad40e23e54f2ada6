"""Tells whether a template reads a ``ReplicatedDict``, and so may get a copy of any value."""

from inspect import currentframe
from itertools import dropwhile
from traceback import walk_stack

_ENGINES = ("django.template.", "jinja2.")
_DJANGOS_OPERATORS = "django.template.smartif"
"""The module of ``and``, ``in`` and so on, which take any exception for False."""


def is_read_by_template(own_module: str) -> bool:
    """
    Return whether a template engine has called *own_module*, or would swallow its exception.

    Python code that a template calls, such as a filter, could change a value in place. So it counts
    only where a refusal would not show.
    """
    modules = (frame.f_globals.get("__name__", "") for frame, _ in walk_stack(currentframe()))
    callers = [*dropwhile({__name__, own_module}.__contains__, modules)]
    return bool(callers) and (callers[0].startswith(_ENGINES) or _DJANGOS_OPERATORS in callers)
