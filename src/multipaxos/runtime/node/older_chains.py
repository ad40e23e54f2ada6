"""Rewrites requests during a rolling upgrade, so that servers of older releases understand them."""

from multipaxos.chain.links import Refused, busy
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.request_queue import Request
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace.databases import FLUSHALL, TAG
from multipaxos.machines.keyspace.valkeys import NOT_SPARED_YET
from multipaxos.machines.pipelines import SCRIPT, commands_of, knows_fingerprints
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import as_text
from multipaxos.machines.version_gates import Since
from multipaxos.machines.versions.conversions import asked_of
from multipaxos.machines.versions.earlier import (
    bounds_in,
    with_durations,
    without_bounds,
    without_limits,
)

NO_BOUNDS_YET = busy("APPEND takes a size limit only after all servers have been upgraded")
ERASES_VALKEY = Refused(reason=NOT_SPARED_YET)


def erases_valkey(replica: BaseReplicatedValue, request: Command) -> bool:
    """Tell whether *request* has a flush that would not spare a stored Valkey yet."""
    machine = inner(replica.machine)
    return (
        ("FLUSHDB" in request or FLUSHALL in request)
        and isinstance(machine, KeyedMachine)
        and request[0] != SCRIPT
        and replica.machine.refusal(request) is None
        and machine.erases_valkey(replica.snapshot.tally(), commands_of(request))
    )


def in_known_form(
    replica: BaseReplicatedValue, request: Request, value_bytes_max: int
) -> Request | Refused:
    """Return *request* in a form that all members of the cluster understand, or a refusal."""
    request_id, command, since = request
    if replica.founding is not None and replica.snapshot.charter is None:
        # The cluster may still have servers of release 0.1.0, which reject a command that carries a
        # size limit. Drop the limit if this server has added it. If the client has asked for a
        # limit of its own, refuse the request.
        if not bounds_in(command) <= {str(value_bytes_max)}:
            return NO_BOUNDS_YET
        command = without_bounds(command)
    if replica.newest_machine.is_built_in:
        if replica.founding is None or not knows_fingerprints(replica.machine):
            command = with_durations(command)
        # Until this server has joined the cluster, it does not know the version of the state
        # machine. So it writes binary values in escaped form, which every version accepts.
        if replica.founding is None:
            command = _for_any_version(command)
        elif replica.machine.version < Since.VALUE_LIMITS:
            command = asked_of(replica.machine, command)
    return request_id, command, since


def _for_any_version(command: Command) -> Command:
    """
    Return *command* with its binary values in escaped form instead of base64.

    A command that names a database stays as it is, because every version that has databases also
    reads base64.
    """
    if any(word.startswith(TAG) for word in command):
        return command
    return (*map(as_text, without_limits(command)),)
