"""
The part of WATCH that runs where the client is connected: at a server, or at our Redis proxy.

WATCH saves the number of the newest link. The transaction runs only if no later link has written a
watched key: see :mod:`multipaxos.chain.watches`.

Normally, that condition is checked by the server that proposes the transaction for the log.

Before version 8 of the state machine, the proposing server may be unable to check the condition.
Two weaker checks are then made:

- The transaction checks that the watched keys still have the same values.
- The server that received the WATCH checks for writes. It sees only those made before EXEC.
"""

from collections.abc import Sequence

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState, WatchKeys
from multipaxos.front_end.commands.transactions import size_in_transaction
from multipaxos.front_end.port.submitter import RequestSubmitter
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.machines import pipelines
from multipaxos.machines.keyspace.databases import append_database, split_qualified_key
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine


def watch_keys(submitter: RequestSubmitter, action: WatchKeys) -> None:
    """
    Serve WATCH by reading the keys that the client does not watch yet.

    The result of the read and its position in the replicated log are saved, so that EXEC can tell
    whether the keys have changed since.
    """
    client_state = submitter.request_input.client_state
    back_end = submitter.port.back_end
    # A stored ("qualified") key includes the number of its database.
    stored_keys = [key for key in dict.fromkeys(action.keys) if key not in client_state.watched]
    keys = [key for _database, key in map(split_qualified_key, stored_keys)]
    read = append_database((_read_command_name(back_end.machine), *keys), client_state.database)

    def build_reply(outcome: Outcome) -> resp.Reply:
        if not isinstance(outcome, Chosen):
            return failure_reply(outcome)
        if isinstance(outcome.result, Failure):
            if read[0] == _read_command_name(back_end.machine):
                return client_state.encoding.result(outcome.result)
            # The read has failed because the state machine was upgraded meanwhile, and the new
            # version uses a different read command. So serve the WATCH again.
            submitter.request_input.put_back([action])
            return b""
        conditions = _unchanged_conditions(read, outcome.result)
        # Count each key twice towards the transaction's size limit, because the transaction will
        # hold it twice: in the list of watched keys, and in a condition.
        size = size_in_transaction(read) + sum(map(size_in_transaction, conditions))
        submitter.request_input.set_client_state(
            client_state._replace(
                watched=client_state.watched.update(dict.fromkeys(stored_keys, outcome.link)),
                conditions=(*client_state.conditions, *conditions),
                transaction_bytes=client_state.transaction_bytes + size,
            )
        )
        return resp.OK

    if stored_keys:
        submitter.submit(read, build_reply)
    else:
        submitter.on_reply(resp.OK, None)  # There is no result from the state machine.


def _read_command_name(machine: StateMachine) -> str:
    if pipelines.supports_watches(machine):
        return pipelines.PRESENT  # An internal variant of EXISTS.
    if pipelines.supports_fingerprints(machine):
        return "FINGERPRINT"  # It returns a hash of each key's value and expiry time.
    return "MGET"


def _unchanged_conditions(read: Command, result: Result) -> Sequence[Command]:
    """Return transaction conditions which say that the command *read* still gives *result*."""
    if read[0] != "MGET" or not isinstance(result, tuple):
        return [pipelines.expect_result(read, result)]
    values: list[str | None] = []
    for value in result:
        if isinstance(value, str):
            values.append(value)
        else:
            values.append(None)
    return [*map(pipelines.expect_value, read[1:], values)]


def add_watch_condition(
    client_state: ConnectionState, link: int, machine: StateMachine
) -> ConnectionState:
    """
    Return *client_state* with one more condition on its transaction.

    The condition is that no watched key is written after the log entry numbered *link*. If the
    version of *machine* is too old to check this, *client_state* is returned unchanged.
    """
    if not pipelines.supports_watches(machine):
        return client_state
    unwritten = pipelines.expect_unwritten(link, sorted(client_state.watched))
    return client_state._replace(conditions=(unwritten, *client_state.conditions))
