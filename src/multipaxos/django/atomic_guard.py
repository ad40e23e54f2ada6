"""Refuses side effects in an atomic function, which runs several times even without a conflict."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any

from multipaxos.objects.atomic.attempt import is_in_atomic_function

SQL_WRITE = re.compile(
    r"""
    (?: \s | /\*.*?\*/ | --[^\n]* )*+       # Spaces and comments.
    (?: WITH\b .*? [()] \s* )?              # A write may follow a parenthesis of this clause.
    ( INSERT | UPDATE | DELETE | MERGE | REPLACE (?!\s*\() ) \b
    """,
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)


def refuse_in_atomic(what: str) -> None:
    """Raise TypeError in an atomic function. *what* names the call, as in "cache.add"."""
    if is_in_atomic_function():
        raise TypeError(
            f"an atomic function runs several times, so it would repeat {what}: do that before "
            "or after the atomic function"
        )


def guard_sql_connection(connection: Any, **_: object) -> None:
    """Let *connection* refuse writes in atomic functions. For the signal ``connection_created``."""
    if _execute_unless_repeated not in connection.execute_wrappers:
        # Django's own context manager removes the last wrapper when it ends.
        connection.execute_wrappers.insert(0, _execute_unless_repeated)
        # Celery's delay_on_commit() sends its task only after the atomic function has ended.
        connection.on_commit = partial(_register_unless_repeated, connection.on_commit)


def _execute_unless_repeated(execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
    if is_in_atomic_function() and (write := SQL_WRITE.match(str(sql))):
        refuse_in_atomic(f"this {write[1].upper()} of SQL")
    return execute(sql, *arguments)


def _register_unless_repeated(
    on_commit: Callable[..., Any], *arguments: Any, **options: Any
) -> Any:
    refuse_in_atomic("this on_commit")
    return on_commit(*arguments, **options)
