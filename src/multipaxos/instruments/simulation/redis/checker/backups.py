"""
Checks the backups that simulated clients fetched with MULTIPAXOS BACKUP during concurrent writes.

A backup's first chunk is a header that names a link. Restoring the backup must give exactly the
state after that link. Unless the client requested a STALE backup, that state must include every
write that was acknowledged before the backup began (linearizability).
"""

from collections.abc import Callable
from dataclasses import asdict
from hashlib import sha256
from io import BytesIO
from itertools import chain

from multipaxos.instruments.invariants.names import LINEARIZABLE, NO_INTERRUPTION
from multipaxos.instruments.invariants.reference_model import ReferenceModel
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.checker.allowed_errors import AllowedErrors
from multipaxos.instruments.simulation.redis.checker.formatting import wrong_reply_violation
from multipaxos.instruments.simulation.redis.record import RecordedCall, RecordedConnection
from multipaxos.instruments.simulation.workloads.redis.client_operations import BACKUP
from multipaxos.machines.charter import version_of_machine
from multipaxos.machines.keyspace.entries import SECOND, as_entries
from multipaxos.machines.keyspace.flat_view import flatten_databases
from multipaxos.runtime.operations.restore import build_state
from multipaxos.runtime.storage.backup_file import (
    BackupError,
    BackupReader,
    read_header,
    trailer_line,
)

_REFUSALS = ("REFUSED busy", "REFUSED this server has no state")
"""The errors of a server that is sending too many backups, or has not joined its cluster yet."""


def check_backup(
    connection: RecordedConnection,
    model: ReferenceModel,
    allowed_errors: AllowedErrors,
    highest_reading: Callable[[float], float],
) -> None:
    """
    Check as much of a backup as *connection* has fetched. Raises InvariantViolation.

    *model* has the true state after each link. *highest_reading* bounds the clocks at an instant.
    """
    calls = [call for call in connection.calls if call.requests[0][:2] == BACKUP and call.returned]
    if refused := [call for call in calls if isinstance(call.replies[0], Exception)]:
        _check_refusal(refused[0], allowed_errors)
        return
    # A server replies nil instead of a chunk while it lacks a link that the backup must include.
    chunks = [call for call in calls if isinstance(call.replies[0], bytes)]
    if not chunks:
        return
    try:
        problem = _header_problem(calls[0], chunks[0], model, highest_reading) or _state_problem(
            chunks, model
        )
    except BackupError as error:
        problem = f"cannot be restored: {error}"
    if problem:
        raise InvariantViolation(LINEARIZABLE, None, f"the backup of {connection.name} {problem}")


def _check_refusal(call: RecordedCall, allowed_errors: AllowedErrors) -> None:
    error = str(call.replies[0])
    # "limited" is the simulated ACL user who may read only some keys.
    lacks_permission = error.startswith("NOPERM") and call.connection.route.user == "limited"
    if not (
        lacks_permission or error.startswith(_REFUSALS) or allowed_errors.find_allowed_error(call)
    ):
        # This invariant forbids errors that no injected fault explains.
        raise wrong_reply_violation(NO_INTERRUPTION, call)


def _header_problem(
    first_call: RecordedCall,
    first_chunk: RecordedCall,
    model: ReferenceModel,
    highest_reading: Callable[[float], float],
) -> str:
    """Describe the error in the header of the backup that *first_call* began, or return ""."""
    assert first_chunk.returned is not None, "it has a reply"
    header = read_header(first_chunk.replies[0])
    expected = model.state_before(header.link + 1)
    newest_link = first_call.called.learned_links - 1
    is_stale = b"STALE" in first_call.requests[0]
    if header.is_possibly_behind != is_stale:
        return "does not say truly whether it may lack writes"
    if not is_stale and header.link < newest_link:
        return (
            f"ends with link {header.link}, "
            f"but a server had learned link {newest_link} when it began"
        )
    if not expected.time <= header.time <= highest_reading(first_chunk.returned.seconds) * SECOND:
        return "has a wrong time, so that keys would expire too early or too late"
    if expected.charter is not None and (
        header.version != version_of_machine(expected.charter)
        or not asdict(expected.charter.rules).items() <= header.rules.items()
    ):
        return "does not have the cluster's settings"
    return ""


def _state_problem(chunks: list[RecordedCall], model: ReferenceModel) -> str:
    """Restore the backup in *chunks*, and say how it is wrong; "" if it is right or unfinished."""
    if chunks[-1].replies != [b""]:
        return ""
    content = b"".join(call.replies[0] for call in chunks)
    reader = BackupReader(BytesIO(content + trailer_line(sha256(content).hexdigest())))
    link = reader.header.link
    restored = flatten_databases(as_entries(build_state(chain.from_iterable(reader.entries()))))
    expected = flatten_databases(as_entries(model.state_before(link + 1).value))
    for key in sorted({*restored, *expected}):
        if restored.get(key) != expected.get(key):
            values = f"{restored.get(key)!a:.60} instead of {expected.get(key)!a:.60}"
            return f"is not the state after its link, {link}: for {key!a} it has {values}"
    return ""
