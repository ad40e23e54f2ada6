"""Rewrites requests during a rolling upgrade, so that servers of older releases understand them."""

from multipaxos.chain.links import Refused, busy_refusal
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.request_queue import Request
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.databases import DATABASE_MARKER, FLUSHALL
from multipaxos.machines.keyspace.valkey_index import FLUSH_WOULD_ERASE_VALKEY
from multipaxos.machines.pipelines import SCRIPT, commands_of, supports_fingerprints
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import as_text
from multipaxos.machines.version_gates import SinceVersion
from multipaxos.machines.versions.conversions import downgrade_command
from multipaxos.machines.versions.definitions import (
    append_size_limits,
    with_durations,
    without_append_limits,
    without_size_limits,
)

SIZE_LIMIT_UNSUPPORTED = busy_refusal(
    "APPEND takes a size limit only after all servers have been upgraded"
)
ERASES_VALKEY = Refused(reason=FLUSH_WOULD_ERASE_VALKEY)


def erases_valkey(replica: BaseReplicatedValue, request: Command) -> bool:
    """
    Return whether *request* has a flush that would erase a Valkey server's data in this cluster.

    ``multipaxos valkey`` stores the data of an external Valkey server in the cluster's keys. Newer
    versions of the state machine preserve that data during a flush.
    """
    machine = unwrap_machine(replica.machine)  # Without the wrapper that runs pipelines.
    return (
        ("FLUSHDB" in request or FLUSHALL in request)
        and isinstance(machine, KeyedMachine)
        and request[0] != SCRIPT
        and replica.machine.refusal(request) is None
        # tally() returns the state with its size and its index of special keys.
        and machine.erases_valkey(replica.snapshot.tally(), commands_of(request))
    )


def to_compatible_request(
    replica: BaseReplicatedValue, request: Request, value_bytes_max: int
) -> Request | Refused:
    """Return *request* in a form that all members of the cluster understand, or a refusal."""
    request_id, command, newest_known_link = request
    has_joined = replica.founding is not None  # It knows the chain's first link.
    has_replicated_membership = replica.snapshot.charter is not None
    if has_joined and not has_replicated_membership:
        # The cluster may still have servers of release 0.1.0, which reject a command that carries a
        # size limit. Drop the limit if this server has added it. If the client has asked for a
        # limit of its own, refuse the request.
        if not append_size_limits(command) <= {str(value_bytes_max)}:
            return SIZE_LIMIT_UNSUPPORTED
        command = without_append_limits(command)
    if replica.newest_machine.is_built_in:
        if not has_joined or not supports_fingerprints(replica.machine):
            # Versions that predate the command FINGERPRINT also lack absolute expiry times.
            command = with_durations(command)
        # Until this server has joined the cluster, it does not know the version of the state
        # machine. So it writes binary values in escaped form, which every version accepts.
        if not has_joined:
            command = _escape_binary_values(command)
        elif replica.machine.version < SinceVersion.VALUE_LIMITS:
            command = downgrade_command(replica.machine, command)
    return request_id, command, newest_known_link


def _escape_binary_values(command: Command) -> Command:
    """
    Return *command* with its binary values in escaped form instead of base64.

    A command that names a database stays as it is, because every version that has databases also
    reads base64.
    """
    if any(argument.startswith(DATABASE_MARKER) for argument in command):
        return command
    return tuple(map(as_text, without_size_limits(command)))
