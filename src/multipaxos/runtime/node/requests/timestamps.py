"""
Refreshes the wall-clock timestamps in requests that have waited to be proposed.

A command such as ``SET key value PXAT expiry`` carries the time at which it arrived. Its key's TTL
is the expiry time minus that timestamp, and starts when the command is proposed. So with a stale
timestamp, the key would expire late.
"""

from collections.abc import Iterable
from dataclasses import replace
from functools import partial

from multipaxos.chain.links import RequestID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.declaring.command_parser import NOW_KEYWORD
from multipaxos.machines.keyspace.injected_arguments import inject_arguments, split_injected
from multipaxos.machines.pipelines import (
    AT_TIME,
    PIPELINE_NAMES,
    LargeRequest,
    map_commands,
    split_request,
)
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.system.clock import wall_milliseconds


def refresh_timestamp(machine: StateMachine, command: Command) -> Command:
    """Return *command* with the current time, unless rebuilding it would stall the event loop."""
    # The timestamp is the argument after NOW_KEYWORD.
    if type(command) is LargeRequest or NOW_KEYWORD not in command:
        return command
    preconditions = split_request(command).conditions
    if any(condition[0] == AT_TIME for condition in preconditions):
        return command  # A Lua script's writes must be applied at the time that the script saw.
    set_timestamp = partial(_set_timestamp, machine, wall_milliseconds())
    if command[0] in PIPELINE_NAMES:
        return map_commands(command, set_timestamp)
    return set_timestamp(command)


def _set_timestamp(machine: StateMachine, now_ms: int, command: Command) -> Command:
    # An admitted write may end with its share of the reserve, behind which the timestamp is missed.
    client_command, injected = split_injected(command)
    return inject_arguments(machine.dated(client_command, now_ms), injected)


def refresh_queued_timestamps(
    replica: BaseReplicatedValue, request_ids: Iterable[RequestID]
) -> None:
    """Refresh the timestamp of each request in *request_ids* that *replica* has queued."""
    queued_updates = list(filter(None, map(replica.queue.get, request_ids)))
    for update in queued_updates:
        command = refresh_timestamp(replica.machine, update.command)
        if command is not update.command:
            replica.queue[update.request_id] = replace(update, command=command)
