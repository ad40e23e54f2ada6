"""
Checks the backups that clients have fetched with MULTIPAXOS BACKUP, while others went on writing.

A backup names a *link*, an entry of the replicated log. Restoring it must give exactly the state
after that link. Unless the client has asked for a STALE backup, that state must include every write
that was acknowledged before the backup began. This checks the invariant I11 in
docs/reference/invariants.md.
"""

from dataclasses import asdict
from hashlib import sha256
from io import BytesIO
from itertools import chain, takewhile

from multipaxos.instruments.invariants.applied import Applied
from multipaxos.instruments.invariants.names import LINEARIZABLE, NO_INTERRUPTION
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.redis.judge.excuses import Excuses
from multipaxos.instruments.simulation.redis.judge.shown import shown_result
from multipaxos.instruments.simulation.redis.record import Connection, RecordedCall
from multipaxos.instruments.simulation.workloads.redis.visits import BACKUP
from multipaxos.machines.charter import version_of_machine
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.runtime.operations.restore import state_of
from multipaxos.runtime.storage.backup_file import BackupError, BackupReader, end_line

_REFUSALS = ("REFUSED busy", "REFUSED this server has no state")
"""The errors of a server that is sending too many backups, or has not joined its cluster yet."""


def check_backup(connection: Connection, applied: Applied, excuses: Excuses) -> None:
    """Check the backup that *connection* has fetched, if any. Raises InvariantViolation."""
    calls = [call for call in connection.calls if call.requests[0][:2] == BACKUP and call.returned]
    # An empty part ends the backup. The client has sent further requests without waiting for it.
    before_end = [*takewhile(lambda call: call.replies != [b""], calls)]
    for call in before_end:
        if isinstance(call.replies[0], Exception):
            _check_refusal(call, excuses)
            return
    if len(before_end) == len(calls):
        return
    try:
        wrong = _what_is_wrong(calls[0], calls[1 : len(before_end) + 1], applied)
    except BackupError as error:
        wrong = f"cannot be restored: {error}"
    if wrong:
        raise InvariantViolation(LINEARIZABLE, None, f"the backup of {connection.name} {wrong}")


def _check_refusal(call: RecordedCall, excuses: Excuses) -> None:
    error = str(call.replies[0])
    lacks_right = error.startswith("NOPERM") and call.connection.route.user == "limited"
    if not (lacks_right or error.startswith(_REFUSALS) or excuses.for_error(call)):
        raise InvariantViolation(NO_INTERRUPTION, None, f"{shown_result(call)}, without a reason")


def _what_is_wrong(beginning: RecordedCall, parts: list[RecordedCall], applied: Applied) -> str:
    """Restore a backup from the replies to *parts*. Say how it is wrong; return "" if it is not."""
    text = b"".join(call.replies[0] for call in parts if isinstance(call.replies[0], bytes))
    reader = BackupReader(BytesIO(text + end_line(sha256(text).hexdigest())))
    header, state = reader.header, state_of(chain.from_iterable(reader.entries()))
    truth, ended = applied.model.prefix(header.link + 1), parts[-1].returned
    assert ended is not None, "it has a reply"
    is_stale = b"STALE" in beginning.requests[0]
    if header.is_possibly_behind != is_stale:
        return "does not say truly whether it may lack writes"
    if not is_stale and header.link + 1 < beginning.called.learned:
        return f"is of link {header.link}, although later links were known when it began"
    if state != truth.value:
        return f"is not the state after its link, {header.link}"
    if not truth.time <= header.time <= ended.seconds * SECOND:
        return "has a wrong time, so that keys would expire too early or too late"
    if truth.charter is not None and (
        header.version != version_of_machine(truth.charter)
        or not asdict(truth.charter.rules).items() <= header.rules.items()
    ):
        return "does not have the cluster's settings"
    return ""
