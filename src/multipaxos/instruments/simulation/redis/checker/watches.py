"""
Lets the simulator's linearizability check verify Redis' WATCH against the replayed log.

EXEC must run if and only if no watched key was written since the WATCH.
"""

from multipaxos.instruments.invariants.formatting import format_command
from multipaxos.instruments.simulation.redis.checker.history import History, HistoryPoint
from multipaxos.instruments.simulation.redis.checker.reference_model import OK
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.redis.replies import TypedReply
from multipaxos.machines.keyspace.databases import append_database, qualify_key
from multipaxos.machines.texts import text_of

_NILS = TypedReply(b"*", None), TypedReply(b"_", b"")
"""The reply to an aborted EXEC, in RESP2 and in RESP3."""


def watch_before(call: RecordedCall) -> RecordedCall | None:
    """Return the successful WATCH that guards the transaction *call*; None if there is none."""
    if not call.is_transaction:
        return None
    calls = call.connection.calls
    for earlier_call in reversed(calls[: calls.index(call)]):
        if earlier_call.is_transaction:
            break  # The EXEC of that earlier transaction has cancelled any WATCH before it.
        if earlier_call.requests[0][0] == b"WATCH":
            return earlier_call if earlier_call.replies == [OK] else None
    return None


def is_aborted(call: RecordedCall) -> bool:
    """Return whether *call* is a transaction that a WATCH has aborted."""
    return call.is_transaction and call.returned is not None and call.replies[-1] in _NILS


def is_watched_key_written(watch: RecordedCall, history: History, begin: int, end: int) -> bool:
    """
    Return whether a watched key was written or removed between two states of *history*.

    *watch* is the WATCH command that names the keys. The two states are ``history.points[begin]``
    and ``history.points[end]``.
    """
    database = watch.connection.route.database
    steps = [
        transition
        for transition in history.transitions[begin:end]
        if not transition.is_ignored_by_watch
    ]
    for key in map(text_of, watch.requests[0][1:]):
        key_with_database = qualify_key(database, key)
        if any(key_with_database in step.written_keys for step in steps):
            return True
        existence = {_exists(point, key, database) for point in history.points[begin : end + 1]}
        if len(existence) > 1:
            return True
    return False


def describe_first_change(watch: RecordedCall, history: History, end: int) -> str:
    """Describe the first change of a watched key between the reply to *watch* and point *end*."""
    assert watch.returned is not None, "it has a reply"
    begin = history.index_after_links(watch.returned.committed_links)
    index = next(
        index
        for index in range(begin, end)
        if is_watched_key_written(watch, history, index, index + 1)
    )
    step = history.transitions[index]
    cause = f"applied {format_command(step.command)}" if step.written_keys else "let a key expire"
    return f"link {step.link} has {cause}"


def _exists(point: HistoryPoint, key: str, database: int) -> bool:
    _, count, _ = point.execute(append_database(("EXISTS", key), database))
    return count == 1
