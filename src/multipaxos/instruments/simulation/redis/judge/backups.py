"""
Checks the backups that clients have fetched with MULTIPAXOS BACKUP, while others went on writing.

A backup's first part, its *header*, names a link. Restoring the backup must give exactly the state
after that link. Unless the client has asked for a STALE backup, that state must include every write
that was acknowledged before the backup began. This checks the invariant I11 in
docs/reference/invariants.md.
"""

from dataclasses import asdict
from hashlib import sha256
from io import BytesIO
from itertools import chain

from multipaxos.instruments.invariants.model import ChainModel
from multipaxos.instruments.invariants.names import LINEARIZABLE, NO_INTERRUPTION
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.judge.excuses import Excuses
from multipaxos.instruments.simulation.redis.judge.shown import wrong_reply
from multipaxos.instruments.simulation.redis.record import Connection, RecordedCall
from multipaxos.instruments.simulation.workloads.redis.visits import BACKUP
from multipaxos.machines.charter import version_of_machine
from multipaxos.machines.keyspace.entries import SECOND, by_key
from multipaxos.machines.keyspace.flat import flat
from multipaxos.runtime.operations.restore import state_of
from multipaxos.runtime.storage.backup_file import BackupError, BackupReader, end_line, read_header

_REFUSALS = ("REFUSED busy", "REFUSED this server has no state")
"""The errors of a server that is sending too many backups, or has not joined its cluster yet."""


def check_backup(connection: Connection, model: ChainModel, excuses: Excuses) -> None:
    """
    Check as much of a backup as *connection* has fetched. Raises InvariantViolation.

    *model* has the true state after each link.
    """
    calls = [call for call in connection.calls if call.requests[0][:2] == BACKUP and call.returned]
    if refused := [call for call in calls if isinstance(call.replies[0], Exception)]:
        _check_refusal(refused[0], excuses)
        return
    # A server answers nil instead of a part while it lacks a link that the backup must include.
    parts = [call for call in calls if isinstance(call.replies[0], bytes)]
    if not parts:
        return
    try:
        wrong = _wrong_in_header(calls[0], parts[0], model) or _wrong_in_state(parts, model)
    except BackupError as error:
        wrong = f"cannot be restored: {error}"
    if wrong:
        raise InvariantViolation(LINEARIZABLE, None, f"the backup of {connection.name} {wrong}")


def _check_refusal(call: RecordedCall, excuses: Excuses) -> None:
    error = str(call.replies[0])
    lacks_right = error.startswith("NOPERM") and call.connection.route.user == "limited"
    if not (lacks_right or error.startswith(_REFUSALS) or excuses.for_error(call)):
        raise wrong_reply(NO_INTERRUPTION, call)


def _wrong_in_header(beginning: RecordedCall, first_part: RecordedCall, model: ChainModel) -> str:
    """Say how the header of the backup that *beginning* has asked for is wrong; "" if it is not."""
    assert first_part.returned is not None, "it has a reply"
    header = read_header(first_part.replies[0])
    truth, newest = model.prefix(header.link + 1), beginning.called.learned - 1
    is_stale = b"STALE" in beginning.requests[0]
    if header.is_possibly_behind != is_stale:
        return "does not say truly whether it may lack writes"
    if not is_stale and header.link < newest:
        return f"ends with link {header.link}, but a server had learned link {newest} when it began"
    if not truth.time <= header.time <= first_part.returned.seconds * SECOND:
        return "has a wrong time, so that keys would expire too early or too late"
    if truth.charter is not None and (
        header.version != version_of_machine(truth.charter)
        or not asdict(truth.charter.rules).items() <= header.rules.items()
    ):
        return "does not have the cluster's settings"
    return ""


def _wrong_in_state(parts: list[RecordedCall], model: ChainModel) -> str:
    """Restore the backup in *parts*, and say how it is wrong; "" if it is right or unfinished."""
    if parts[-1].replies != [b""]:
        return ""
    text = b"".join(call.replies[0] for call in parts)
    reader = BackupReader(BytesIO(text + end_line(sha256(text).hexdigest())))
    link = reader.header.link
    restored = flat(by_key(state_of(chain.from_iterable(reader.entries()))))
    truth = flat(by_key(model.prefix(link + 1).value))
    for key in sorted({*restored, *truth}):
        if restored.get(key) != truth.get(key):
            values = f"{restored.get(key)!a:.60} instead of {truth.get(key)!a:.60}"
            return f"is not the state after its link, {link}: for {key!a} it has {values}"
    return ""
