"""Delays an action until the caller's SQL transactions are committed."""

from collections.abc import Callable
from functools import partial
from typing import Any

from django.db import connections
from django.db.transaction import TransactionManagementError


def after_sql_commit(action: Callable[[], None]) -> bool:
    """
    Call *action* once all open transactions are committed; never, if one is rolled back.

    Return False, and leave the action to the caller, if none is open.
    """
    if any(map(_commits_manually, connections.all(initialized_only=True))):
        raise TransactionManagementError(
            "a task cannot wait for a manual commit: turn autocommit on and use "
            "transaction.atomic, or enqueue in a function under @store.atomic"
        )
    pending = {*filter(_will_commit, connections.all(initialized_only=True))}

    def note_commit(connection: Any) -> None:
        pending.discard(connection)
        if not pending:
            action()

    for connection in [*pending]:
        connection.on_commit(partial(note_commit, connection))
    return bool(pending)


def _commits_manually(connection: Any) -> bool:
    is_open = connection.connection is not None
    return is_open and not (connection.autocommit or connection.in_atomic_block)


def _will_commit(connection: Any) -> bool:
    # Django's TestCase wraps each test in a transaction that it never commits.
    is_in_test = any(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)
    return connection.in_atomic_block and not is_in_test
