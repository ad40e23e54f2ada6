"""
The part of WATCH that runs where the client is connected: at a server, or at our Redis proxy.

WATCH saves the number of the newest link. The transaction runs only if no later link has written a
watched key: see :mod:`multipaxos.chain.watches`.

That condition is checked by the server that proposes the transaction for the log.
"""

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState, WatchKeys
from multipaxos.front_end.commands.transactions import size_in_transaction
from multipaxos.front_end.port.submitter import RequestSubmitter
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.machines import pipelines
from multipaxos.machines.keyspace.databases import append_database, split_qualified_key
from multipaxos.machines.state_machine import Failure


def watch_keys(submitter: RequestSubmitter, action: WatchKeys) -> None:
    """
    Serve WATCH by reading the keys that the client does not watch yet.

    The result of the read and its position in the replicated log are saved, so that EXEC can tell
    whether the keys have changed since.
    """
    client_state = submitter.request_input.client_state
    # A stored ("qualified") key includes the number of its database.
    stored_keys = [key for key in dict.fromkeys(action.keys) if key not in client_state.watched]
    keys = [key for _database, key in map(split_qualified_key, stored_keys)]
    # PRESENT is an internal variant of EXISTS.
    read = append_database((pipelines.PRESENT, *keys), client_state.database)

    def build_reply(outcome: Outcome) -> resp.Reply:
        if not isinstance(outcome, Chosen):
            return failure_reply(outcome)
        if isinstance(outcome.result, Failure):
            return client_state.encoding.result(outcome.result)
        condition = pipelines.expect_result(read, outcome.result)
        # Count each key twice towards the transaction's size limit, because the transaction will
        # hold it twice: in the list of watched keys, and in a condition.
        size = size_in_transaction(read) + size_in_transaction(condition)
        submitter.request_input.set_client_state(
            client_state._replace(
                watched=client_state.watched.update(dict.fromkeys(stored_keys, outcome.link)),
                conditions=(*client_state.conditions, condition),
                transaction_bytes=client_state.transaction_bytes + size,
            )
        )
        return resp.OK

    if stored_keys:
        submitter.submit(read, build_reply)
    else:
        submitter.on_reply(resp.OK, None)  # There is no result from the state machine.


def add_watch_condition(client_state: ConnectionState, link: int) -> ConnectionState:
    """Return *client_state* with the condition that no link after *link* writes a watched key."""
    unwritten = pipelines.expect_unwritten(link, sorted(client_state.watched))
    return client_state._replace(conditions=(unwritten, *client_state.conditions))
