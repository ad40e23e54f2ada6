"""The rule of WATCH: EXEC runs if and only if no watched key was written since the WATCH."""

from multipaxos.instruments.invariants.shown import shown_command
from multipaxos.instruments.simulation.redis.judge.history import History, Place
from multipaxos.instruments.simulation.redis.judge.single_copy import OK
from multipaxos.instruments.simulation.redis.record import RecordedCall
from multipaxos.instruments.simulation.redis.replies import Typed
from multipaxos.machines.keyspace.databases import stored_name, tagged
from multipaxos.machines.texts import text_of

_NILS = Typed(b"*", None), Typed(b"_", b"")


def watch_before(call: RecordedCall) -> RecordedCall | None:
    """Return the successful WATCH that guards the transaction *call*; None if there is none."""
    if not call.is_transaction:
        return None
    calls = call.connection.calls
    for before in reversed(calls[: calls.index(call)]):
        if before.is_transaction:
            break  # The EXEC of that earlier transaction has cancelled any WATCH before it.
        if before.requests[0][0] == b"WATCH":
            return before if before.replies == [OK] else None
    return None


def is_aborted(call: RecordedCall) -> bool:
    """Tell whether *call* is a transaction that a WATCH has stopped."""
    return call.is_transaction and call.returned is not None and call.replies[-1] in _NILS


def is_written(watch: RecordedCall, history: History, begin: int, end: int) -> bool:
    """
    Tell whether a watched key was written or removed between two states of *history*.

    *watch* is the WATCH command that names the keys. The two states are ``history.places[begin]``
    and ``history.places[end]``.
    """
    database = watch.connection.route.database
    steps = [one for one in history.steps[begin:end] if not one.is_ignored_by_watch]
    for key in map(text_of, watch.requests[0][1:]):
        if any(stored_name(database, key) in step.written for step in steps):
            return True
        if len({_exists(place, key, database) for place in history.places[begin : end + 1]}) > 1:
            return True
    return False


def shown_change(watch: RecordedCall, history: History, end: int) -> str:
    """Say what first changed a watched key between the reply to *watch* and the place *end*."""
    assert watch.returned is not None, "it has a reply"
    begin = history.end_of(watch.returned.links)
    at = next(at for at in range(begin, end) if is_written(watch, history, at, at + 1))
    step = history.steps[at]
    cause = f"applied {shown_command(step.command)}" if step.written else "let a key expire"
    return f"link {step.link} has {cause}"


def _exists(place: Place, key: str, database: int) -> bool:
    return place.after(tagged(("EXISTS", key), database))[1] == 1
