"""WATCH: a transaction runs if and only if no watched key was written since."""

from multipaxos.instruments.simulation.redis.judge.history import History, Place
from multipaxos.instruments.simulation.redis.judge.single_copy import OK
from multipaxos.instruments.simulation.redis.record import Call
from multipaxos.instruments.simulation.redis.replies import Typed
from multipaxos.machines.commands import stream_groups
from multipaxos.machines.keyspace.databases import stored_name, tagged
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import text_of

_NILS = Typed(b"*", None), Typed(b"_", b"")


def watch_before(call: Call) -> Call | None:
    """Return the WATCH that *call* depends on, if it is a transaction."""
    calls = call.connection.calls
    for before in reversed(calls[: calls.index(call)]) if len(call.requests) > 1 else ():
        if len(before.requests) > 1:
            break
        if before.requests[0][0] == b"WATCH":
            return before if before.replies == [OK] else None
    return None


def is_aborted(call: Call) -> bool:
    """Tell whether *call* is a transaction that a WATCH has stopped."""
    return len(call.requests) > 1 and call.returned is not None and call.replies[-1] in _NILS


def is_written(watch: Call, history: History, begin: int, end: int) -> bool:
    """Tell whether a key of *watch* is written, or vanishes, from the place *begin* to *end*."""
    database = watch.connection.route.database
    # What a consumer group does is no write to its stream.
    steps = [one for one in history.steps[begin:end] if not _of_group(one.command)]
    for key in map(text_of, watch.requests[0][1:]):
        if any(stored_name(database, key) in step.written for step in steps):
            return True
        if len({_has(place, key, database) for place in history.places[begin : end + 1]}) > 1:
            return True
    return False


def _of_group(command: Command) -> bool:
    return bool(command) and command[0] in stream_groups.COMMANDS


def _has(place: Place, key: str, database: int) -> bool:
    return place.after(tagged(("EXISTS", key), database))[1] == 1
