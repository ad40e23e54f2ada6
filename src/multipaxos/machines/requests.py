"""
The properties of a request that the replication protocol needs to know.

The protocol's code knows neither Redis' commands nor how a request is laid out. Whatever it needs
beyond the interface of a state machine is a function here.
"""

from collections.abc import Sequence

from multipaxos.machines.charter import MULTIPAXOS, Charter
from multipaxos.machines.commands.stream_info import reports_stream_idle_times
from multipaxos.machines.keyed_machine import INDIRECT_READ_COMMANDS, POP_LIKE_COMMANDS
from multipaxos.machines.keyspace.copy_rule import databases_of
from multipaxos.machines.keyspace.cost import READ_TOO_SLOW
from multipaxos.machines.pipelines import (
    ABORTED_TRANSACTION,
    PIPELINE,
    SCRIPT,
    TRANSACTION,
    UNWRITTEN,
    WatchCondition,
    commands_of,
    first_condition_of,
    is_script_effects,
    request_watch,
    supports_watches,
)
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE, fits_message, result_characters
from multipaxos.machines.version_gates import SinceVersion

RESULT_CHARACTERS_MAX = 1024
"""
The usual limit, in characters, on a result that the servers remember in case the client retries.

The limit keeps the remembered results small compared with the state.
"""
POPPED_RESULT_BYTES_MAX = 16 * 1024
"""
The size limit, in bytes of JSON, for remembering a result that the client could not read again.

The servers remember results in case a client retries. This limit applies to scripts, and to
commands that remove data, such as LPOP. It is higher than the usual limit, because a removed value
would otherwise be lost if the reply were lost.
"""
PIPELINED_CHARACTERS_MAX = 64
"""
The limit, in characters, on each result of a pipeline that the servers remember for a retry.

It applies only if the pipeline's results are too long in total to be remembered in full.
"""
PIPELINED_RESULTS_MAX = 128
"""
The maximum number of commands in a pipeline whose results may be remembered in part.

The servers remember results in case a client retries. If a pipeline's results are too long in
total, only the short ones are remembered. If it also has more commands than this, none are.
"""


# ----------------------------------------------------------------------------------- for a proposer


def is_script(request: Command) -> bool:
    """
    Return whether *request* is a script.

    A script is not replicated itself: one server runs it, and its writes are replicated.
    """
    return request[0] == SCRIPT


def needs_preprocessing(request: Command) -> bool:
    """
    Return whether a server must process *request* before adding it to the replicated log.

    A script must be run first. A transaction with WATCH, which has the condition UNWRITTEN, must
    have its keys checked.
    """
    return request[0] == SCRIPT or (
        request[0] == TRANSACTION and first_condition_of(request) == UNWRITTEN
    )


def watch_condition(machine: StateMachine, request: Command) -> WatchCondition | None:
    """Return the keys that *request* watches; None without a WATCH, or if *machine* is too old."""
    return request_watch(request) if supports_watches(machine) else None


def aborted_transaction() -> Command:
    """Return the request that replaces a transaction whose watched key was written."""
    return ABORTED_TRANSACTION


# ---------------------------------------------------------------------------------------- for reads


def needs_link(read: Command) -> bool:
    """
    Return whether *read* must go through the replicated log like a write, even on the master.

    This is true of a read that reports a stream's idle times. Those must not decrease after a
    failover, and only a log entry records the current time for all servers.
    """
    return reports_stream_idle_times(read)


def none_too_slow(results: Sequence[Result]) -> bool:
    """Return whether no read among *results* was aborted as too slow to answer at once."""
    return Failure not in map(type, results) or READ_TOO_SLOW not in results


def depends_on_time(machine: StateMachine, read: Command) -> bool:
    """Return whether the result of *read* depends on the current time, as that of TTL does."""
    signatures = (machine.forms.get(command[0]) for command in commands_of(read))
    return any(signature is not None and signature.tells_time for signature in signatures)


def keys_read_by(machine: StateMachine, read: Command) -> list[str] | None:
    """Return the keys on which the result of *read* depends; None if that may be any key."""
    read_keys: list[str] = []
    for command in commands_of(read):
        # An indirect read also reads keys that it does not name.
        if command[0] in INDIRECT_READ_COMMANDS or not (keys := machine.keys(command)):
            return None
        read_keys += keys
    return read_keys or None


def databases_written_by(machine: StateMachine, request: Command) -> frozenset[int]:
    """Return the databases that *request* may write to. A script may write to any."""
    if request[0] == MULTIPAXOS or machine.is_read(request):
        return frozenset()
    return databases_of(None if is_script(request) else machine.keys_of_all([request]))


# ------------------------------------------------------------------------------------- for sessions


def has_separate_results(request: Command) -> bool:
    """Return whether *request* holds independent commands, each with its own result."""
    return request[0] == PIPELINE


def must_remember_in_full(machine: StateMachine, command: Command, result: Result) -> bool:
    """
    Return whether the servers remember *result* for a retry, although it exceeds the usual limit.

    They do so, up to a higher limit, for scripts and for commands that remove data, such as LPOP.
    If the reply were lost, the client would have no other way to get the removed data.
    """
    return (
        machine.is_built_in
        and machine.version >= SinceVersion.COLLECTIONS
        and (
            is_script_effects(command)
            or any(subcommand[0] in POP_LIKE_COMMANDS for subcommand in commands_of(command))
        )
        and fits_message(result, POPPED_RESULT_BYTES_MAX)
    )


def result_to_remember(
    result: Result, command: Command, machine: StateMachine, charter: Charter | None, quota_mib: int
) -> Result:
    """
    Return what the servers remember of a long *result*, in case the client retries.

    That is usually just the marker RESULT_TOO_LARGE. But the result of a script, or of a command
    such as LPOP, may be kept whole. For a pipeline, the short results may be kept individually.
    """
    if must_remember_in_full(machine, command, result):
        return result
    # Older releases kept only the marker RESULT_TOO_LARGE. All servers must keep the same thing, so
    # keep individual results only if the cluster is known to be new enough:
    # - For a pipeline, the cluster must have a charter, because both features came in the same
    #   release.
    # - For a transaction, the cluster must have a memory quota.
    is_supported_pipeline = command[0] == PIPELINE and charter is not None
    is_supported_transaction = command[0] == TRANSACTION and quota_mib > 0
    is_supported = is_supported_pipeline or is_supported_transaction
    if is_supported and isinstance(result, tuple) and len(result) <= PIPELINED_RESULTS_MAX:
        return tuple(
            item if result_characters(item) <= PIPELINED_CHARACTERS_MAX else RESULT_TOO_LARGE
            for item in result
        )
    return RESULT_TOO_LARGE
