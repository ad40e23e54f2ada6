"""
Renews the time of day in requests that have waited.

A command such as ``SET key value PXAT date`` carries the time at which it arrived, and its key
lives for the difference from when it is proposed. So any wait in between would move the expiry.
"""

from collections.abc import Iterable
from dataclasses import replace

from multipaxos.chain.links import RequestID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.machines.declaring.command_parser import NOW_KEYWORD
from multipaxos.machines.pipelines import AT_TIME, LargeRequest, split_request
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.system.clock import wall_milliseconds


def refresh_timestamp(machine: StateMachine, command: Command) -> Command:
    """Return *command* with the present time, unless it is too long to rebuild on the loop."""
    if type(command) is LargeRequest or NOW_KEYWORD not in command:
        return command
    if any(condition[0] == AT_TIME for condition in split_request(command).conditions):
        return command  # It runs at the time that its script has seen.
    return machine.dated(command, wall_milliseconds())


def refresh_queued_timestamps(
    replica: BaseReplicatedValue, request_ids: Iterable[RequestID]
) -> None:
    """Renew the time in those of the requests that *replica* has queued."""
    for update in [*filter(None, map(replica.queue.get, request_ids))]:
        if (command := refresh_timestamp(replica.machine, update.command)) is not update.command:
            replica.queue[update.request_id] = replace(update, command=command)
